// The buttons that change the cluster. Each appears only if the user's role allows it, and has the key of `dunlin top`.

import { call, hasRole, refreshPolls } from './api.js';
import { now, rows } from './cluster.js';
import { h, redrawNow } from './dom.js';
import { bytes, clock, duration } from './format.js';
import { showDialog } from './widgets.js';

/** The subjects with an order on its way. A double click must not send two. */
const pending = new Set();

function showFailure({ message, remedy }) {
  showDialog('The order failed', [h('p.lines', message), remedy && h('p.muted', `Try: ${remedy}`)]);
}

export async function sendOrder(subject, path, body = {}) {
  if (pending.has(subject)) return;
  pending.add(subject);
  redrawNow();
  try {
    const { durable_on: stored, wanted, warnings } = await call(path, body);
    if (stored.length < wanted) warnings.push(`only ${stored.length} of ${wanted} nodes have stored it so far`);
    if (warnings.length) showDialog('The order was accepted', warnings.map((text) => h('p', text)));
  } catch (error) {
    showFailure(error);
  }
  pending.delete(subject);
  refreshPolls();
  redrawNow();
}

export const actionButton = (subject, label, key, onclick) =>
  h('button', { key: label, onclick, 'data-key': key, 'aria-disabled': pending.has(subject) }, label);

/** Gives a row the keys of these buttons, without showing them. */
export const keysOf = (buttons) => h('span', { hidden: true }, buttons);

const field = (label, control) => h('label.field', label, control);

const select = (options) => h('select', options.map(([value, text]) => h('option', { value }, text)));

export function serviceActions({ service, kind, state, autoscale, writes_to: data, replicas_wanted: wanted }) {
  if (!hasRole('deploy')) return null;
  const ask = (verb, key, content, send) => {
    const confirm = () => showDialog(`${verb} ${service}?`, content, [verb, send]);
    return actionButton(service, verb === 'Run' ? 'Run now…' : `${verb}…`, key, confirm);
  };
  const order = (path) => () => sendOrder(service, path, { services: [service] });
  if (state === 'stopped') return actionButton(service, 'Start', 'S', order('/v1/start'));
  const replicas = field('Replicas', h('input', { type: 'number', min: 0, required: true, value: wanted }));
  const scale = (count) => sendOrder(service, '/v1/scale', { service, replicas: Number(count) });
  const caution = autoscale && !autoscale.pinned && h('p', 'This turns autoscaling off until the next deploy.');
  const sharing = data && h('p', `All replicas write to ${data}. A second one damages a database.`);
  const run = () => sendOrder(service, `/v1/run-now?service=${service}`);
  return [
    kind === 'cron' && ask('Run', 'n', h('p', 'It runs once, in addition to its schedule.'), run),
    ['service', 'global'].includes(kind) &&
      ask('Restart', 'r', h('p', 'Its replicas are replaced as in an update.'), order('/v1/restart')),
    kind === 'service' && ask('Scale', '=', [caution, sharing, replicas], scale),
    !['complete', 'failed'].includes(state) &&
      ask('Stop', 'x', h('p', 'It stays off until somebody starts or deploys it. Its data stays.'), order('/v1/stop')),
  ];
}

export function nodeActions({ id, name, drained }) {
  if (!hasRole('admin')) return null;
  // The audit log repeats the request, so that has the name unless another node has it too.
  const node = () => (name && !rows('nodes').some((other) => other.name === name && other.id !== id) ? name : id);
  const send = (order) => () => sendOrder(id, '/v1/nodes/order', { node: node(), order });
  if (drained) return actionButton(id, 'End the drain', 'D', send('undrain'));
  const content = h('p', 'Its replicas move, and so does data with a standby. Other data stays, with its services.');
  return actionButton(id, 'Drain…', 'D', () => showDialog(`Drain ${name}?`, content, ['Drain', send('drain')]));
}

function confirmMove({ volume, node_id: home, standby }) {
  const others = rows('nodes').filter(({ id, state }) => state === 'alive' && id !== home);
  if (!others.length) return showDialog(`${volume} cannot move`, h('p', 'No other node is alive.'));
  const standbyFirst = others.toSorted((a, b) => (b.name === standby) - (a.name === standby));
  const content = [
    h('p', 'Its services stop briefly, and move with all their data.'),
    field('To', select(standbyFirst.map(({ name }) => [name, name === standby ? `${name} (has a copy)` : name]))),
  ];
  showDialog(`Move ${volume}?`, content, ['Move', (node) => sendOrder(volume, '/v1/moves', { volume, node })]);
}

const POINT_KINDS = {
  saved: 'on request',
  'before-deletion': 'before a deletion',
  'before-boot': 'before a boot',
  'before-damage': 'before damage',
  'set-aside': 'set aside',
};

function describePoint({ id, at_ms: at, kind, suspect, bytes: size, update }) {
  const time = `${clock(at)} (${duration(now() - at)} ago)`;
  const cause = update ? `before ${update.id} (${update.summary})` : POINT_KINDS[kind] ?? kind;
  return [id, [time, suspect && 'suspect', cause, bytes(size)].filter(Boolean).join(', ')];
}

async function confirmRestore({ volume }) {
  const { points } = await call(`/v1/history/${encodeURIComponent(volume)}`);
  if (!points.length) return showDialog(`${volume} has no history`, h('p', 'Its standby saves a point every hour.'));
  const others = [...new Set(points.flatMap((point) => point.restores))].filter((other) => other !== volume);
  const content = [
    h('p', 'Its services restart with the data of that time. The present data becomes a point of the history.'),
    others.length > 0 && h('p', `This also sets back ${others.join(', ')}.`),
    field('Point', select(points.toReversed().map(describePoint))),
    points.some(({ kind }) => kind === 'saved') && h('p.muted', 'A restore or a removal also requests a point.'),
  ];
  const restore = (point) => sendOrder(volume, '/v1/restores', { volume, point });
  showDialog(`Restore ${volume}?`, content, ['Restore', restore]);
}

export const volumeActions = (row) => [
  hasRole('admin') && actionButton(row.volume, 'Move…', 'm', () => confirmMove(row)),
  hasRole('deploy') && actionButton(row.volume, 'Restore…', 'B', () => confirmRestore(row).catch(showFailure)),
];

/** The order names the update, so it goes where the dialog said even if somebody deploys meanwhile. */
async function confirmRollback(stack, update) {
  const preview = await call(`/v1/rollbacks?stack=${stack}&update=${update}&with_data=true`);
  const lines = [
    `It returns to before ${update} (${preview.update.summary}).`,
    ...Object.entries(preview.images).map(([service, image]) => `${service} runs ${image} again.`),
    ...(preview.changed ?? []).map(({ service, fields }) => `${service} changes ${fields.join(', ')}.`),
    ...(preview.notes ?? []).map((note) => `${note}.`),
    ...preview.stopped.map((service) => `${service} is stopped.`),
    ...Object.entries(preview.data).map(([volume, at]) => `${volume} drops ${duration(now() - at)} of writes.`),
    ...preview.other_stacks.map((other) => `Stack ${other} shares some data, so it restarts too.`),
    ...preview.warnings,
    'The stack stops meanwhile. Its present data becomes a point of the history.',
  ];
  const send = () => sendOrder(stack, '/v1/rollbacks', { stack, update, with_data: true });
  showDialog(`Roll back ${stack} with its data?`, lines.map((text) => h('p', text)), ['Roll back', send]);
}

export const rollbackButton = (stack, { id }) =>
  hasRole('deploy') &&
    actionButton(stack, 'Undo with data…', null, () => confirmRollback(stack, id).catch(showFailure));
