// The first view: what is wrong, what is rolling out, then all applications, services and nodes.

import { hasRole } from '../api.js';
import { connection, countSteady, rows } from '../cluster.js';
import { h } from '../dom.js';
import { count, number } from '../format.js';
import { filterBox, paginate, section } from '../widgets.js';
import { applications } from './applications.js';
import { nodeMap } from './node_map.js';
import { problemList, rootProblems, worstTone } from './problems.js';
import { rolloutCard } from './rollout.js';
import { serviceTable } from './services.js';
import { pollVolumes } from './volumes.js';

const ROLLOUTS_PER_PAGE = 4;

function verdict(problems) {
  const sum = (amount) => number(rows('stacks').reduce((total, stack) => total + amount(stack), 0));
  const nodes = rows('nodes').filter((node) => node.state !== 'left');
  const alive = nodes.filter((node) => node.state === 'alive');
  const whenWell = connection.error ? ['idle', 'No known problems'] : ['ok', 'Nothing is wrong'];
  const [tone, text] = problems.length ? [worstTone(problems), count(problems.length, 'problem')] : whenWell;
  return h('div.verdict',
    h('h1.badge', { class: tone, 'aria-live': 'polite' }, text),
    h('p', `${sum(countSteady)} of ${sum((stack) => stack.replicas_wanted)} replicas ready · `,
      `${number(alive.length)} of ${count(nodes.length, 'node')} alive`));
}

/** Offers the command that returns its data to each host that is back after a takeover. */
function moveBackOffers() {
  const taken = (pollVolumes().value ?? []).filter((row) => row.taken_from && row.mounted_by.length > 0);
  const byNode = Map.groupBy(taken, (row) => row.taken_from);
  const returned = rows('nodes').filter(({ id, state, drained }) => state === 'alive' && !drained && byNode.has(id));
  const offer = ({ id, name }) =>
    h('p', `${name} is back. Return its ${count(byNode.get(id).length, 'volume')}, one application at a time, with `,
      h('code', `dunlin volume move --back ${name}`));
  return returned.length > 0 && section('After a takeover', returned.map(offer));
}

export function overview() {
  const problems = rootProblems();
  // A new service and a running job are `updating` too, but they have no previous revision.
  const isActive = (rollout) => rollout.from && !['done', 'rolled-back'].includes(rollout.state);
  const { shown, pager } = paginate(rows('rollouts').filter(isActive), 'rollouts', ROLLOUTS_PER_PAGE);
  return [
    verdict(problems),
    problemList(problems),
    hasRole('admin') && moveBackOffers(),
    shown.length > 0 && section('Rollouts', shown.map(rolloutCard), pager),
    applications(),
    section('Services', filterBox('Filter services'), serviceTable()),
    section('Nodes', nodeMap(rows('nodes'))),
  ];
}
