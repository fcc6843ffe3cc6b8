// What is wrong now, worst first: the subject, why, since when, and the last lines of the log.

import { isDirect, poll } from '../api.js';
import { isLost, replicas, rows } from '../cluster.js';
import { h } from '../dom.js';
import { capitalize, clock, count } from '../format.js';
import { readLastLines } from '../log_frames.js';
import { age, badge, link, logsLink, nodeLink, paginate, rowLink } from '../widgets.js';
import { replicaTone, stateOf } from './replicas.js';

/** This many problems show the end of their log. Each takes one of the browser's six connections for a moment. */
const EXCERPTS = 3;
const PAGE_SIZE = 8;

/** The problems without those that a lost node causes. */
export const rootProblems = () => rows('problems').filter((problem) => !problem.caused_by);

const effectsOf = ({ key }) => rows('problems').filter((problem) => problem.caused_by === key);

/** The problems of a node, followed by those that its loss causes. */
export function problemsOfNode(name) {
  const own = rows('problems').filter(({ kind, subject }) => kind === 'node' && subject === name);
  return [...own, ...own.flatMap(effectsOf)];
}

export const problemTone = (problem) => (problem.severity === 'error' ? 'bad' : 'warn');

export const worstTone = (problems) => (problems.some((problem) => problem.severity === 'error') ? 'bad' : 'warn');

export const problemLabel = (problem) =>
  problem.reason === 'crash-loop' ? 'restarting' : problem.reason.replaceAll('-', ' ');

function excerpt({ allocation }) {
  const options = isDirect ? { load: () => readLastLines(allocation, 3) } : {};
  const lines = poll(`/logs/last?allocation=${allocation}`, 5000, options).value ?? [];
  return lines.length > 0 && h('pre.excerpt', lines.join('\n'));
}

/** Says which replicas a lost node had, and where each is now. */
function whereabouts(name) {
  const lost = new Set(rows('allocations').filter((row) => row.node === name && isLost(row)).map((row) => row.replica));
  const current = new Map(replicas().filter((row) => lost.has(row.replica)).map((row) => [row.replica, row]));
  const homelessFirst = [...current.values()].sort((a, b) => a.ready - b.ready);
  const describe = (row) => {
    if (isLost(row)) return badge('idle', 'not replaced');
    if (!row.node) return [badge('warn', 'waiting'), h('span.muted', ` ${row.detail}`)];
    const tone = replicaTone(row);
    return [badge(tone, tone === 'ok' ? 'now on' : `${stateOf(row)} on`), ' ', nodeLink(row.node)];
  };
  const item = (row) => h('li', link('replica', { name: row.replica }, row.replica), h('span', describe(row)));
  const more = lost.size > PAGE_SIZE && h('li', link('node', { name }, count(lost.size - PAGE_SIZE, 'more replica')));
  return lost.size > 0 && h('ul.whereabouts', homelessFirst.slice(0, PAGE_SIZE).map(item), more);
}

/** Says which applications of a lost node answer. */
function lossSummary(problem) {
  const { down, degraded, moved, blocks_failover: blocksFailover } = problem.loss;
  const line = (tone, label, stacks) => stacks.length > 0 && h('p', badge(tone, label), ` ${stacks.join(', ')}`);
  const effects = effectsOf(problem).length;
  return [
    line('bad', 'Not answering:', down),
    line('warn', 'Answering with fewer replicas:', degraded),
    line('ok', 'Moved and answering:', moved),
    blocksFailover && h('p', 'Nothing more can fail over until it is back.'),
    effects > 0 && h('p', link('node', { name: problem.subject }, `It causes ${count(effects, 'more problem')}`)),
  ];
}

function problemCard(problem, hasExcerpt) {
  const { kind, subject, replica, node, since_ms: since } = problem;
  const views = { node: ['node', { name: subject }], service: ['service', { name: subject }] };
  const view = kind === 'volume' ? ['volumes', { q: subject }] : views[kind];
  const needsSubject = ['node', 'address', 'volume', 'certificate', 'target', 'backup', 'conflict'].includes(kind);
  const logs = { of: replica ?? subject, allocation: problem.allocation };
  return h('article.problem', { key: problem.key, class: problemTone(problem) },
    h('div.title',
      h('h3', view ? rowLink(...view, subject) : subject),
      badge(problemTone(problem), problemLabel(problem)),
      since ? h('span.since', 'for ', age(since), h('span.wide', `, since ${clock(since)}`)) : null),
    h('p', needsSubject ? `${subject} ${problem.text}` : capitalize(problem.text)),
    hasExcerpt && excerpt(problem),
    problem.loss && lossSummary(problem),
    problem.reason === 'node-down' && whereabouts(subject),
    h('div.actions',
      problem.allocation && logsLink(logs, 'Open the log', 'button'),
      replica && h('span', link('replica', { name: replica }, replica), node && [' on ', nodeLink(node)]),
      problem.remedy && !problem.allocation && h('span', 'Try ', h('code', problem.remedy))));
}

export function problemList(problems) {
  const { shown, pager } = paginate(problems, 'problems', PAGE_SIZE);
  const withExcerpt = shown.filter((problem) => problem.allocation).slice(0, EXCERPTS);
  const cards = shown.map((problem) => problemCard(problem, withExcerpt.includes(problem)));
  return shown.length > 0 && h('section.problems', { key: 'problems', 'aria-label': 'Problems' }, cards, pager);
}
