// All nodes, with how full they are and how old their news is, and the view of one node.

import { keysOf, nodeActions } from '../actions.js';
import { poll, seesAllStacks } from '../api.js';
import { replicas, rows } from '../cluster.js';
import { h } from '../dom.js';
import { bytes, cpus, duration, number } from '../format.js';
import { href } from '../route.js';
import {
  applyFilter, badge, bar, facts, filterBox, heading, link, note, paginate, rowLink, section, table,
} from '../widgets.js';
import { eventTable } from './events.js';
import { fullness, isGone, isOverloaded, loadTone, nodeMap, percent } from './node_map.js';
import { problemList, problemsOfNode } from './problems.js';
import { replicaTable } from './replicas.js';
import { RESOURCES, hostCharts, pollHosts } from './usage.js';

const TONES = { alive: 'ok', suspect: 'warn', down: 'bad' };

function stateOf({ state, drained, cordoned }) {
  if (state === 'alive' && (drained || cordoned)) return ['idle', drained ? 'drained' : 'cordoned'];
  return [TONES[state] ?? 'idle', state ?? 'unknown'];
}

/** Returns a function from a node to the time since the agent last heard from it. */
function pollLastHeard() {
  const ages = new Map(poll('/v1/status', 5000).value?.peers.map((peer) => [peer.id, peer.view_age_ms]));
  return ({ id, me }) => (me ? 'this node' : ages.get(id) == null ? '–' : `${duration(ages.get(id))} ago`);
}

const share = (part, whole, format) =>
  h('span.meter', bar(part / whole, loadTone(part / whole)), h('span', percent(part / whole),
    h('span.muted', ` of ${format(whole)}`)));
const cpuMeter = (node) => share(node.cpu_reserved_milli, node.cpu_milli, (milli) => number(milli / 1000));
const memoryMeter = (node) => share(node.memory_reserved_bytes, node.memory_bytes, bytes);

const loadAverage = (usage) =>
  usage && (isOverloaded(usage) ? badge('warn', cpus(usage.load_milli)) : cpus(usage.load_milli));

/** A reinstalled host has the name of its predecessor, so only the id is sure to mean this node. */
const loseNode = (node) => ({ lose: `node=${node.id}` });

export function nodesView() {
  const all = rows('nodes');
  const found = applyFilter(all, (node) => `${node.name} ${node.zone} ${stateOf(node)[1]} ${node.address}`);
  const isTroubled = ({ state }) => state === 'down' || state === 'suspect';
  const page = paginate(found.toSorted((a, b) => isTroubled(b) - isTroubled(a)));
  const usageOf = pollHosts(page.shown, 'hosts');
  const used = (field, format) => (node) => {
    const { last, total } = usageOf(node) ?? {};
    return total?.[field] && share(last[field], total[field], format);
  };
  const columns = [
    ['Node', ({ name, id }) => rowLink('node', { name: name || id }, name || id), 'name'],
    ['State', (node) => [badge(...stateOf(node)), !isGone(node) && keysOf(nodeActions(node))]],
    ['Replicas', (node) => number(node.replicas), 'number wide'],
    ...RESOURCES.map(([title, field, format]) => [title, used(field, format), 'wide']),
    ['Load', (node) => loadAverage(usageOf(node)), 'number wide'],
    ['Reserved', (node) => percent(fullness(node)), 'number wide'],
    ['Last heard', pollLastHeard(), 'muted'],
    ['', (node) => !isGone(node) && seesAllStacks() && link('whatif', loseNode(node), 'What if lost?'), 'end'],
  ];
  const whatIf = seesAllStacks() && h('a.button', { href: href('whatif', {}) }, 'What if any were lost?');
  return [
    heading('Nodes', h('span.muted', number(all.length)), h('div.actions', whatIf, filterBox('Filter nodes'))),
    nodeMap(found),
    table(columns, page, 'No node matches.'),
  ];
}

export function nodeView({ name }) {
  const namesakes = rows('nodes').filter((node) => node.name === name || node.id === name);
  const node = namesakes.find((node) => !isGone(node)) ?? namesakes[0];
  if (!node) return [heading(name), note('The cluster has no such node.')];
  const whatIf = seesAllStacks() && h('a.button', { href: href('whatif', loseNode(node)) }, 'What if lost?');
  const own = rows('allocations').filter((row) => row.node_id === node.id);
  const names = new Set(own.map((row) => row.replica));
  return [
    heading(name, badge(...stateOf(node)), h('div.actions', !isGone(node) && [nodeActions(node), whatIf])),
    facts([
      ['Replicas', number(node.replicas) + (seesAllStacks() ? '' : ' in all stacks')],
      ['Zone', node.zone],
      ['Address', node.address],
      ['Last heard', pollLastHeard()(node)],
      ['Load', loadAverage(pollHosts([node])(node))],
      ['CPU reserved', cpuMeter(node)],
      ['Memory reserved', memoryMeter(node)],
      ['Version', node.version],
      ['Taints', node.taints.join(', ')],
      ['Labels', Object.entries(node.labels).map((label) => label.join('=')).join(', ')],
    ]),
    problemList(problemsOfNode(name)),
    isGone(node)
      ? section('Replicas that it had', replicaTable(replicas().filter((row) => names.has(row.replica))))
      : [hostCharts(node), section('Replicas', filterBox('Filter replicas'), replicaTable(own))],
    section('Events', eventTable(rows('events').filter((event) => event.node === name), 'events', 10)),
  ];
}
