// All nodes, with how full they are and how old their news is, and the view of one node.

import { poll } from '../api.js';
import { rows } from '../cluster.js';
import { h } from '../dom.js';
import { bytes, cpus, duration, number } from '../format.js';
import { href } from '../route.js';
import {
  applyFilter, badge, bar, facts, filterBox, heading, link, note, paginate, rowLink, section, table,
} from '../widgets.js';
import { eventTable } from './events.js';
import { isGone, loadTone, nodeMap, percent } from './node_map.js';
import { problemList } from './problems.js';
import { replicaTable } from './replicas.js';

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

const reserved = (part, whole, format) =>
  h('span.meter', bar(part / whole, loadTone(part / whole)), h('span', percent(part / whole),
    h('span.muted', ` of ${format(whole)}`)));
const cpuMeter = (node) => reserved(node.cpu_reserved_milli, node.cpu_milli, (milli) => number(milli / 1000));
const memoryMeter = (node) => reserved(node.memory_reserved_bytes, node.memory_bytes, bytes);

/** A reinstalled host has the name of its predecessor, so only the id is sure to mean this node. */
const loseNode = (node) => ({ lose: `node=${node.id}` });

export function nodesView() {
  const all = rows('nodes');
  const found = applyFilter(all, (node) => `${node.name} ${node.zone} ${stateOf(node)[1]} ${node.address}`);
  const isTroubled = ({ state }) => state === 'down' || state === 'suspect';
  const columns = [
    ['Node', ({ name, id }) => rowLink('node', { name: name || id }, name || id), 'name'],
    ['State', (node) => badge(...stateOf(node))],
    ['Zone', (node) => node.zone, 'wide'],
    ['Replicas', (node) => number(node.allocations), 'number wide'],
    ['CPU reserved', cpuMeter, 'wide'],
    ['Memory reserved', memoryMeter, 'wide'],
    ['Last heard', pollLastHeard(), 'muted'],
    ['', (node) => !isGone(node) && link('whatif', loseNode(node), 'What if lost?'), 'end'],
  ];
  const troubledFirst = found.toSorted((a, b) => isTroubled(b) - isTroubled(a));
  const whatIf = h('a.button', { href: href('whatif', {}) }, 'What if any were lost?');
  return [
    heading('Nodes', h('span.muted', number(all.length)), h('div.actions', whatIf, filterBox('Filter nodes'))),
    nodeMap(found),
    table(columns, paginate(troubledFirst), 'No node matches.'),
  ];
}

export function nodeView({ name }) {
  const namesakes = rows('nodes').filter((node) => node.name === name || node.id === name);
  const node = namesakes.find((node) => !isGone(node)) ?? namesakes[0];
  if (!node) return [heading(name), note('The cluster has no such node.')];
  const whatIf = !isGone(node) && h('a.button', { href: href('whatif', loseNode(node)) }, 'What if lost?');
  const replicas = rows('allocations').filter((row) => row.node_id === node.id);
  return [
    heading(name, badge(...stateOf(node)), h('div.actions', whatIf)),
    facts([
      ['Zone', node.zone],
      ['Address', node.address],
      ['Last heard', pollLastHeard()(node)],
      ['CPU reserved', cpuMeter(node)],
      ['Memory reserved', memoryMeter(node)],
      ['Version', node.version],
      ['Taints', node.taints.join(', ')],
      ['Labels', Object.entries(node.labels).map((label) => label.join('=')).join(', ')],
    ]),
    problemList(rows('problems').filter(({ kind, subject }) => kind === 'node' && subject === name)),
    section('Replicas', filterBox('Filter replicas'), replicaTable(replicas)),
    section('Events', eventTable(rows('events').filter((event) => event.node === name), 'events', 10)),
  ];
}
