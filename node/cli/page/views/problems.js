// What is wrong now, worst first: the subject, why, since when, and the last lines of the log.

import { poll } from '../api.js';
import { h } from '../dom.js';
import { capitalize, clock } from '../format.js';
import { age, badge, link, logsLink, nodeLink, paginate, rowLink } from '../widgets.js';

/** This many problems show the end of their log. Each takes one of the browser's six connections for a moment. */
const EXCERPTS = 3;
const PAGE_SIZE = 8;

export const problemTone = (problem) => (problem.severity === 'error' ? 'bad' : 'warn');

export const worstTone = (problems) => (problems.some((problem) => problem.severity === 'error') ? 'bad' : 'warn');

export const problemLabel = (problem) =>
  problem.reason === 'crash-loop' ? 'restarting' : problem.reason.replaceAll('-', ' ');

function excerpt({ allocation }) {
  const lines = poll(`/logs/last?allocation=${allocation}`, 5000).value ?? [];
  return lines.length > 0 && h('pre.excerpt', lines.join('\n'));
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
