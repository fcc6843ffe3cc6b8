// A picture of the nodes by zone: a tile shows what its host uses. A what-if and a large cluster show reservations.

import { seesAllStacks } from '../api.js';
import { h } from '../dom.js';
import { count, number } from '../format.js';
import { href } from '../route.js';
import { badge, bar, link } from '../widgets.js';
import { RESOURCES, pollHosts } from './usage.js';

/** Larger clusters get small tiles without text, shaded by how full they are. */
const MAX_LABELLED = 36;
const NEARLY_FULL = 0.9;

export const isGone = ({ state }) => state === 'down' || state === 'left';

export const fullness = (node) =>
  Math.max(node.cpu_reserved_milli / node.cpu_milli || 0, node.memory_reserved_bytes / node.memory_bytes || 0);

export const percent = (fraction) => `${Math.round((fraction || 0) * 100)}%`;

export const loadTone = (fraction) => (fraction >= NEARLY_FULL ? 'warn' : 'load');

/** More runnable processes than processors, which the use of the processors does not show. */
export const isOverloaded = (usage) => usage.load_milli > 1.5 * usage.total.cpu_milli;

const meter = (title, fraction) =>
  h('span.meter', h('span.muted', title), bar(fraction, loadTone(fraction)), h('span.number', percent(fraction)));

function tile(node, isLabelled, usage) {
  const { name, state, gained } = node;
  const full = isGone(node) ? 0 : fullness(node);
  const load = state === 'alive' ? count(node.replicas, 'replica') : (state ?? 'unknown');
  const attributes = {
    key: node.id,
    href: href('node', { name: name || node.id }),
    class: `${state} ${gained ? 'gained' : loadTone(full)}`,
    title: `${name}: ${load}, ${percent(full)} reserved`,
  };
  // A thousand tab stops would trap the keyboard. The table of nodes has the same links.
  if (!isLabelled) return h('a.dot', { ...attributes, tabindex: -1, '--fill': percent(full) });
  return h('a.tile', attributes,
    h('b', name, gained && h('span.gain', `+${gained}`)),
    h('span.muted', load,
      usage && isOverloaded(usage) && [' ', badge('warn', `load ${Math.round(usage.load_milli / 1000)}`)]),
    usage
      ? RESOURCES.map(([title, field]) => meter(title, usage.last[field] / usage.total[field]))
      : meter('Reserved', full));
}

/** Draws the nodes. One that has `gained` replicas in a what-if is highlighted. */
export function nodeMap(nodes, { hasWhatIf = true } = {}) {
  const isLabelled = nodes.length <= MAX_LABELLED;
  const usageOf = pollHosts(isLabelled && hasWhatIf ? nodes : [], 'tiles');
  const zones = Map.groupBy(nodes.filter((node) => node.state !== 'left'), (node) => node.zone);
  const zoneBox = ([zone, members]) => {
    const up = members.filter((node) => !isGone(node));
    const mean = up.reduce((sum, node) => sum + fullness(node), 0) / up.length;
    const full = up.length ? `, ${percent(mean)} reserved` : '';
    return h('div.zone', { key: zone },
      h('div.title',
        h('h3', zone ? `Zone ${zone}` : 'No zone'),
        h('span.muted', `${number(up.length)} of ${number(members.length)} up${full}`),
        hasWhatIf && zone && seesAllStacks() &&
          h('span.since', link('whatif', { lose: `zone=${zone}` }, 'What if lost?'))),
      h('div', { class: isLabelled ? 'tiles' : 'dots' },
        members.map((node) => tile(node, isLabelled, usageOf(node)))));
  };
  return h('div.zones', [...zones].map(zoneBox));
}
