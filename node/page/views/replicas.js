// The table of replicas, and the view of one replica with the reasons for its placement.

import { keysOf, serviceActions } from '../actions.js';
import { poll } from '../api.js';
import { findRow, isLooping, isLost, replicas, rows } from '../cluster.js';
import { h } from '../dom.js';
import { bytes, capitalize, clock, cpus, number, shortId } from '../format.js';
import { setParams } from '../route.js';
import {
  age, applyFilter, badge, checkbox, facts, filterBox, heading, link, logsLink, nodeLink, note, paginate, rowLink,
  section, table,
} from '../widgets.js';
import { eventTable } from './events.js';
import { problemList } from './problems.js';
import { replicaCharts } from './usage.js';

/** Agents sample the use of processor and memory at this interval. */
const USAGE_MS = 15_000;
export const BY_URGENCY = ['bad', 'warn', 'busy', 'ok', 'idle'];

/** True for a run of a scheduled service after which another run has succeeded. */
const isSuperseded = ({ service, ended_ms: ended }) =>
  ended && findRow('services', service)?.runs.some((run) => run.state === 'succeeded' && run.ended_ms > ended);

export function replicaTone(row) {
  const { phase, ready, restarts } = row;
  if (isSuperseded(row)) return 'idle';
  if (['failed', 'unhealthy', 'restarting'].includes(stateOf(row))) return 'bad';
  // A lost allocation is history. Its successor, or the replica that waits for one, has a row of its own.
  if (['exited', 'stopping', 'lost'].includes(phase)) return 'idle';
  if (phase === 'waiting') return 'warn';
  if (ready) return 'ok';
  return restarts > 0 ? 'bad' : 'busy';
}

/** Puts the replicas in trouble first, and keeps the order otherwise. */
export function sortByUrgency(replicas) {
  const groups = Map.groupBy(replicas, replicaTone);
  return BY_URGENCY.flatMap((tone) => groups.get(tone) ?? []);
}

/** A replica in a crash loop runs for a moment now and then. Its state stays that of its problem. */
export function stateOf(row) {
  const { phase, restarts, exit_code: code } = row;
  if (isLooping(row) || (restarts > 0 && ['pending', 'starting'].includes(phase))) return 'restarting';
  const healthy = row.image_check?.healthy;
  if (phase === 'running' && healthy != null) return healthy ? 'healthy' : 'unhealthy';
  return phase === 'exited' && code === 0 ? 'succeeded' : phase;
}

/** Asks the nodes of these replicas what they use. Returns a function from a replica to its sample, if it has one. */
function pollUsage(replicas) {
  const running = replicas.filter((row) => row.id && !['lost', 'exited', 'failed'].includes(row.phase));
  const nodes = [...new Set(running.map((row) => row.node_id))].sort();
  const samples = nodes.length ? poll(`/v1/usage?nodes=${nodes}`, USAGE_MS, { key: 'usage' }).value : null;
  const byId = new Map(samples?.map((sample) => [sample.allocation, sample]));
  return (row) => byId.get(row.id);
}

/** On a replica, the keys act on its service. */
function serviceKeys(row) {
  const service = findRow('services', row.service);
  return service && keysOf(serviceActions(service));
}

export function replicaTable(replicas) {
  const textOf = (row) => `${row.replica} ${stateOf(row)} ${row.node} ${row.detail}`;
  const page = paginate(sortByUrgency(applyFilter(replicas, textOf)));
  const usageOf = pollUsage(page.shown);
  const used = (field, format) => (row) => (usageOf(row) ? format(usageOf(row)[field]) : h('span.muted', '–'));
  const name = (row) => [rowLink('replica', { name: row.replica }, row.replica), h('p.narrow.muted', row.detail)];
  const columns = [
    ['Replica', name, 'name'],
    ['State', (row) => [badge(replicaTone(row), stateOf(row)), serviceKeys(row)]],
    ['Node', (row) => nodeLink(row.node)],
    ['Revision', (row) => h('code', shortId(row.revision)), 'wide muted'],
    ['Age', (row) => age(row.since_ms), 'number wide'],
    ['Restarts', (row) => (row.restarts ? number(row.restarts) : h('span.muted', '0')), 'number wide'],
    ['CPU', used('cpu_milli', cpus), 'number wide'],
    ['Memory', used('memory_bytes', bytes), 'number wide'],
    ['Detail', (row) => row.detail, 'wide fill muted'],
    ['', (row) => row.id && logsLink({ of: row.replica }), 'end'],
  ];
  return table(columns, page, 'No replicas.');
}

export function replicasView({ troubled }) {
  const all = replicas();
  const toggle = checkbox('Only those in trouble', !!troubled, (isOn) => setParams({ troubled: +isOn, page: null }));
  return [
    heading('Replicas', h('span.muted', number(all.length)), h('div.actions', toggle, filterBox('Filter replicas'))),
    replicaTable(troubled ? all.filter((row) => !['ok', 'idle'].includes(replicaTone(row))) : all),
  ];
}

function placement(name) {
  const { value: explained, error } = poll(`/v1/explain?replica=${encodeURIComponent(name)}`, 10_000);
  if (!explained) return note(error ? capitalize(error) : 'Asking the agent…');
  const verdict = ({ here, refused, place }) => {
    if (here) return badge('ok', 'runs here');
    return refused ?? (place === null ? '' : h('span.muted', `fits, as choice ${place + 1}`));
  };
  const columns = [
    ['Node', ({ node }) => rowLink('node', { name: node }, node), 'name'],
    ['Free CPU', (node) => cpus(node.cpu_left_milli), 'number wide'],
    ['Free memory', (node) => bytes(node.memory_left_bytes), 'number wide'],
    ['Verdict', verdict, 'fill'],
  ];
  const { asks, waits, taken, nodes } = explained;
  return [
    facts([
      ['Asks for', asks.join('; ')],
      ['Blocked', waits],
      ['Rebalanced', taken && `from ${taken.from}, which was ${taken.full_pct}% full`],
    ]),
    table(columns, paginate(nodes, 'page', 10), 'No nodes.'),
  ];
}

export function replicaView({ name }) {
  const claims = replicas().filter((row) => row.replica === name);
  const row = claims.find((claim) => !isLost(claim)) ?? claims[0];
  const logs = h('div.actions', logsLink({ of: name }, 'Logs', 'button'));
  if (!row) return [heading(name, logs), note('This replica no longer exists.')];
  const usage = pollUsage([row])(row);
  const usedOf = (used, reserved, format) => `${usage ? `${format(used)} used, ` : ''}${format(reserved)} reserved`;
  return [
    heading(name, badge(replicaTone(row), stateOf(row)), serviceKeys(row), logs),
    row.detail && h('p.lead', capitalize(row.detail)),
    facts([
      ['Service', link('service', { name: row.service }, row.service)],
      ['Node', nodeLink(row.node)],
      ['Age', age(row.since_ms)],
      ['Restarts', number(row.restarts)],
      ['Last exit', row.last_exit && `${clock(row.last_exit.at_ms)}: ${row.last_exit.detail}`],
      ['Exit code', row.exit_code?.toString()],
      ['CPU', usedOf(usage?.cpu_milli, row.cpu_reserved_milli, cpus)],
      ['Memory', usedOf(usage?.memory_bytes, row.memory_reserved_bytes, bytes)],
      ['Revision', h('code', shortId(row.revision))],
      ['Endpoints', row.endpoint.join(', ')],
    ]),
    problemList(rows('problems').filter((problem) => problem.replica === name)),
    claims.length > 1 && section('Instances', replicaTable(claims)),
    replicaCharts(row.service, name),
    section('Placement', placement(name)),
    section('Events', eventTable(rows('events').filter((event) => event.replica === name), 'events', 10)),
  ];
}
