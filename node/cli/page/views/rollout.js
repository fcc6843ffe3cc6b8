// A rollout's progress with the buttons that steer it, and the revisions that a service can return to.

import { call } from '../api.js';
import { h, redrawNow } from '../dom.js';
import { capitalize, number, shortId } from '../format.js';
import { age, badge, bar, rowLink, showDialog, table } from '../widgets.js';

const TONES = { paused: 'warn', failed: 'bad', 'rolling-back': 'warn', 'rolled-back': 'warn' };

/** The orders that apply in each state, as `[label, order]`. */
const ORDERS = {
  updating: [['Pause', 'pause']],
  canary: [['Promote', 'promote'], ['Pause', 'pause']],
  paused: [['Resume', 'resume']],
  failed: [['Try again', 'resume']],
  'rolled-back': [['Try again', 'resume']],
};

/** The services with an order on its way. A double click must not send two. */
const pending = new Set();

async function sendOrder(service, order) {
  if (pending.has(service)) return;
  pending.add(service);
  redrawNow();
  try {
    const { durable_on: stored, wanted, warnings } = await call('/v1/rollouts', { service, order });
    if (stored.length < wanted) warnings.push(`only ${stored.length} of ${wanted} nodes have stored it so far`);
    if (warnings.length) showDialog('The order was accepted', warnings.map((text) => h('p', capitalize(text))));
  } catch (error) {
    showDialog('The order failed', h('p', capitalize(error.message)));
  }
  pending.delete(service);
  redrawNow();
}

/** The order names the revision, so it goes where the dialog said even if somebody deploys meanwhile. */
function confirmRollback({ service, revisions }, to) {
  const workload = revisions.find(({ revision }) => revision === to)?.workload;
  const content = [
    h('p', 'Its replicas return to revision ', h('code', shortId(to)), workload ? ', which runs:' : '.'),
    workload && h('pre.excerpt', workload),
  ];
  showDialog(`Roll back ${service}?`, content, ['Roll back', () => sendOrder(service, { undo: { to } })]);
}

export function rolloutCard(rollout) {
  const { service, state, from, revision, updated, replicas, written } = rollout;
  const tone = TONES[state] ?? 'busy';
  const button = (label, onclick) => h('button', { onclick, 'aria-disabled': pending.has(service) }, label);
  const canUndo = !state.endsWith('-back');
  return h('article.rollout', { key: service },
    h('div.title',
      h('h3', rowLink('service', { name: service }, service)),
      badge(tone, state.replace('-', ' ')),
      h('code.muted', `${shortId(canUndo ? from : rollout.asked)} → ${shortId(revision)}`),
      written?.author && h('span.since.wide', `by ${written.author}`)),
    rollout.detail && h('p.muted', capitalize(rollout.detail)),
    h('div.actions',
      h('div.meter', bar(updated / replicas, tone), `${number(updated)} of ${number(replicas)} updated`),
      ORDERS[state]?.map(([label, order]) => button(label, () => sendOrder(service, order))),
      canUndo && button('Roll back…', () => confirmRollback(rollout, from))));
}

export function revisionTable(rollout) {
  const tones = { 'in-force': 'ok', failed: 'bad', kept: 'idle' };
  const goBack = ({ state, revision }) =>
    state !== 'in-force' && h('button', { onclick: () => confirmRollback(rollout, revision) }, 'Roll back…');
  const columns = [
    ['Revision', ({ revision }) => h('code', shortId(revision))],
    ['State', ({ state }) => badge(tones[state], state.replace('-', ' '))],
    ['Age', (row) => age(row.at_ms), 'number'],
    ['Runs', ({ workload }) => h('code', { title: workload }, workload), 'wide fill clip'],
    ['', goBack, 'end'],
  ];
  return table(columns, { shown: rollout.revisions });
}
