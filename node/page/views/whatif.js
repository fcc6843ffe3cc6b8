// The loss of a node, zone or uplink as a picture of before and after. The agent predicts it, as for `dunlin whatif`.

import { poll } from '../api.js';
import { findRow, rows } from '../cluster.js';
import { h } from '../dom.js';
import { bytes, capitalize, count, cpus } from '../format.js';
import { badge, facts, heading, joined, link, nodeLink, note, paginate, rowLink, section, table } from '../widgets.js';
import { isGone, nodeMap } from './node_map.js';

/** A prediction copies the agent's whole view, so it is repeated rarely. */
const REFRESH_MS = 30_000;
const MAX_NAMES = 8;

const destination = ({ to, action }) => (to ? nodeLink(to) : badge('bad', action === 'wait' ? 'no node' : action));

const COLUMNS = [
  ['Replica', ({ replica }) => rowLink('replica', { name: replica }, replica), 'name'],
  ['Move', (move) => [nodeLink(move.from), ' → ', destination(move)]],
  ['Why', ({ why }) => why.join('; '), 'fill prose muted'],
];

/** The nodes after the predicted moves. Each replica takes its present reservation along. */
function applyMoves({ gone, changes }) {
  const nodes = rows('nodes').map((node) => ({ ...node }));
  const byName = new Map(nodes.filter((node) => !isGone(node)).map((node) => [node.name, node]));
  const replicas = new Map(rows('allocations').map((row) => [row.replica, row]));
  const reserve = (node, replica, sign) => {
    if (!node || !replica) return;
    node.replicas = node.replicas + sign;
    node.cpu_reserved_milli += sign * replica.cpu_reserved_milli;
    node.memory_reserved_bytes += sign * replica.memory_reserved_bytes;
    if (sign > 0) node.gained = (node.gained ?? 0) + 1;
  };
  for (const { replica, from, to } of changes.filter(({ action }) => action !== 'stay')) {
    reserve(byName.get(from), replicas.get(replica), -1);
    reserve(byName.get(to), replicas.get(replica), 1);
  }
  for (const name of gone) if (byName.has(name)) byName.get(name).state = 'down';
  return nodes;
}

function listNames(names) {
  const rest = names.length - MAX_NAMES;
  return names.slice(0, MAX_NAMES).join(', ') + (rest > 0 ? ` and ${rest} more` : '');
}

function outcome({ moves, unplaceable, names_empty: unreachable }) {
  const moving = `${count(moves, 'replica')} would move`;
  if (unplaceable) return badge('bad', `${count(unplaceable, 'replica')} would find no node; ${moving}`);
  if (!unreachable.length) return badge('ok', `Everything would fit; ${moving}`);
  return badge('warn', `${moving}; ${count(unreachable.length, 'service')} would be unreachable until then`);
}

function describeAddress({ address, from, candidates }) {
  return `${address} from ${from} to ${candidates.length ? listNames(candidates).replaceAll(',', ' or') : 'no node'}`;
}

const describeUrl = ({ url, instead }) => (instead ? `${url} (then at ${instead})` : url);

function describeData({ volumes, action, home, other, why, without, is_behind: isBehind, copy }) {
  if (action === 'unprotect') return `Stays on ${home}, and loses its standby ${other}`;
  if (action === 'stop') return `Its services stop, because ${home} reaches too few nodes`;
  if (action === 'cut-off') return `Stays on ${home}, where only its own site reaches it`;
  if (action === 'lose') return capitalize(why || 'there is no other copy');
  const figures = copy
    ? `has a copy of ${bytes(copy.bytes)} that lacks up to ${Math.ceil(copy.behind_ms / 1000)} s of writes`
    : 'should have a copy, but does not report it';
  const caches = without.length ? ` without ${without.join(', ')}` : '';
  const loss = why ? `; it loses those, because ${why}` : '';
  if (action === 'take-over') return `${other} ${figures}, and takes over${caches}${loss}`;
  const options = [...without.map((name) => `--without ${name}`), ...(isBehind ? ['--force'] : [])];
  const command = ['dunlin volume promote', volumes[0], ...options].join(' ');
  return [`${other} ${figures}${why && `, and could not take over: ${why}`}`, h('div', h('code', command))];
}

function dataBadge({ action, copy, why }) {
  if (action === 'take-over') return badge(why ? 'warn' : 'ok', 'taken over');
  if (action === 'stop') return badge('bad', 'stopped');
  if (action === 'cut-off') return badge('warn', 'cut off');
  if (action === 'promote') return badge(copy && !why ? 'ok' : 'warn', 'copied');
  return action === 'unprotect' ? badge('warn', 'one copy') : badge('bad', 'lost');
}

const DATA_COLUMNS = [
  ['Volumes', ({ volumes }) => listNames(volumes), 'wrapped'],
  ['Outcome', dataBadge],
  ['Details', describeData, 'wrapped prose'],
];

const describeRisk = ({ why, remedy }) => [h('div', why), h('div', h('code', remedy))];

function describeSurvival({ survives, restarts_after_s: seconds, taken_over: takenOver, risks }) {
  if (!survives) return risks.flatMap(describeRisk);
  return `Starts again after about ${seconds} s${takenOver.length ? ', without its last writes' : ''}`;
}

const APPLICATION_COLUMNS = [
  ['Application', ({ stack }) => stack, 'name'],
  ['Outcome', ({ survives }) => (survives ? badge('ok', 'survives') : badge('bad', 'down'))],
  ['Details', describeSurvival, 'wrapped prose'],
];

const uplinkLink = (site) => link('whatif', { lose: `uplink=${site}` }, `uplink ${site}`);
const listLosses = ({ nodes, uplinks = [] }) => joined([...nodes.map(nodeLink), ...uplinks.map(uplinkLink)]);

const RISK_COLUMNS = [
  ['Application', ({ stack }) => stack, 'name'],
  ['Without', (risk) => [h('span.narrow.muted', 'without '), listLosses(risk)], 'wrapped'],
  ['Why, and the remedy', describeRisk, 'wrapped prose'],
];

/** The applications that would not survive the loss of some node, as for `dunlin whatif --lose-any`. */
function risksView() {
  const title = heading('What if any one node were lost?');
  const { value: risks, error } = poll('/v1/whatif/risks', REFRESH_MS);
  if (!risks) return [title, note(error ? capitalize(error) : 'Asking the agent…')];
  return [title, table(RISK_COLUMNS, paginate(risks), 'Each application would survive.')];
}

export function whatIfView({ lose = '' }) {
  if (!lose) return risksView();
  const [label, value] = lose.split('=');
  const title = heading(`What if ${label} ${findRow('nodes', value)?.name ?? value} were lost?`);
  const { value: result, error } = poll('/v1/whatif', REFRESH_MS, { body: { changes: [{ lose }] } });
  if (!result) return [title, note(error ? capitalize(error) : 'Asking the agent…')];
  const { headroom, urls = [], addresses = [], data = [], applications = [] } = result;
  const unplacedFirst = result.changes.toSorted((a, b) => !b.to - !a.to);
  return [
    title,
    h('p.lead', outcome(result)),
    facts([
      [label === 'uplink' ? 'Nodes cut off' : 'Nodes lost', listNames(result.gone)],
      ['Unreachable meanwhile', listNames(result.names_empty)],
      ['Addresses that move', listNames(addresses.map(describeAddress))],
      ['URLs that pause', listNames(urls.filter(({ returns }) => returns).map(describeUrl))],
      ['URLs that stop', listNames(urls.filter(({ returns }) => !returns).map(describeUrl))],
      ['Free afterwards', `${cpus(headroom.cpu_milli)} CPUs, ${bytes(headroom.memory_bytes)}`],
    ]),
    applications.length > 0 &&
      section('Applications', table(APPLICATION_COLUMNS, paginate(applications, 'applications'))),
    data.length > 0 && section('Data', table(DATA_COLUMNS, paginate(data, 'data'))),
    h('div.comparison',
      section('Before', nodeMap(rows('nodes'), { hasWhatIf: false })),
      section('After', nodeMap(applyMoves(result), { hasWhatIf: false }))),
    section('Moves', table(COLUMNS, paginate(unplacedFirst), 'No replica would move.')),
    note('This is a prediction. Nothing in the cluster changes.'),
  ];
}
