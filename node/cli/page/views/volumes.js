// The volumes and their second copies, as in `dunlin volume ls`.

import { poll } from '../api.js';
import { h } from '../dom.js';
import { bytes, capitalize, duration, number, roundUp } from '../format.js';
import { age, applyFilter, badge, filterBox, heading, link, nodeLink, note, paginate, table } from '../widgets.js';

/** Each request asks all standbys. */
const REFRESH_MS = 5000;

function behind({ copy, copy_state: state, standby }) {
  if (state === 'diverged') return badge('bad', state);
  if (copy) return badge(state === 'current' ? 'ok' : 'warn', roundUp(copy.behind_ms));
  if (state === 'copying') return badge('busy', state);
  return standby && badge('warn', 'unknown');
}

const COLUMNS = [
  ['Volume', ({ volume, notes }) => [volume, notes.map((text) => h('div.muted', text))], 'wrapped'],
  ['Node', ({ node, state }) => [nodeLink(node), state !== 'alive' && [' ', badge('bad', state ?? 'removed')]]],
  ['Age', (row) => age(row.since_ms), 'wide muted'],
  ['Standby', (row) => nodeLink(row.standby)],
  ['Behind', behind],
  ['Checked', ({ copy }) => copy && `${duration(copy.checked_ago_ms)} ago`, 'wide'],
  ['History', ({ copy }) => copy?.history_ms != null && duration(copy.history_ms), 'wide'],
  ['Protect', (row) => row.protect, 'wide'],
  ['Size', ({ copy }) => copy && bytes(copy.bytes), 'number wide'],
  ['Mounted by', (row) => row.mounted_by.map((name) => h('div', link('service', { name }, name))), 'wide'],
];

export function volumesView() {
  const { value: all, error } = poll('/v1/copies', REFRESH_MS);
  if (!all) return [heading('Volumes'), note(error ? capitalize(error) : 'Asking the agent…')];
  const found = applyFilter(all, (row) => [row.volume, row.node, row.standby, ...row.mounted_by].join(' '));
  const rows = found.map((row) => ({ ...row, key: row.volume }));
  return [
    heading('Volumes', h('span.muted', number(all.length)), h('div.actions', filterBox('Filter volumes'))),
    table(COLUMNS, paginate(rows), all.length ? 'No volume matches.' : 'No volume or folder has a home.'),
  ];
}
