// The volumes and their second copies, as in `dunlin volume ls`.

import { volumeActions } from '../actions.js';
import { poll } from '../api.js';
import { h } from '../dom.js';
import { bytes, capitalize, duration, number, roundUp } from '../format.js';
import { applyFilter, badge, filterBox, heading, link, nodeLink, note, paginate, rowLink, table } from '../widgets.js';

/** Each request asks all standbys. */
const REFRESH_MS = 5000;

export const pollVolumes = () => poll('/v1/copies', REFRESH_MS);

/** The tone and the text for what would become of a volume if its host were lost now. */
export function protection({ node, state: home, copy, copy_state: state, standby, armed, protect }) {
  if (!['alive', 'suspect'].includes(home)) return ['bad', `${node} is ${home ?? 'removed'}`];
  if (!standby || standby === node) return [protect === 'off' ? 'idle' : 'warn', 'single copy'];
  if (state === 'diverged') return ['bad', `copy on ${standby} differs`];
  if (state === 'copying') return ['busy', `copying to ${standby}`];
  if (!copy) return ['warn', `no word from ${standby}`];
  if (state !== 'current') return ['warn', `${standby} is ${roundUp(copy.behind_ms)} behind`];
  return ['ok', armed ? `${standby} would take over` : `copy on ${standby}`];
}

function nameCell(row) {
  const move = poll('/v1/moves', REFRESH_MS).value?.find(({ volumes }) => volumes.includes(row.volume));
  const { state, detail } = move?.progress ?? move ?? {};
  return [
    rowLink('volumes', { q: row.volume }, row.volume),
    h('div.narrow', 'on ', nodeLink(row.node), row.copy && `, ${bytes(row.copy.bytes)}`),
    h('div.narrow', badge(...protection(row))),
    move && h('div', badge(state === 'failed' ? 'bad' : 'busy', `${move.kind}: ${state}`), ` ${detail}`),
    row.notes.map((text) => h('div.muted', text)),
  ];
}

const COLUMNS = [
  ['Volume', nameCell, 'wrapped'],
  ['Node', (row) => nodeLink(row.node), 'wide'],
  ['Protection', (row) => badge(...protection(row)), 'wide'],
  ['Behind', ({ copy, idle }) => copy && (idle ? 'current' : roundUp(copy.behind_ms)), 'number wide'],
  ['Checked', ({ copy }) => copy && `${duration(copy.checked_ago_ms)} ago`, 'wide'],
  ['History', ({ copy }) => copy?.history_ms != null && duration(copy.history_ms), 'wide'],
  ['Size', ({ copy }) => copy && bytes(copy.bytes), 'number wide'],
  ['Mounted by', (row) => row.mounted_by.map((name) => h('div', link('service', { name }, name))), 'wide wrapped'],
  ['', (row) => h('div.actions', volumeActions(row)), 'end'],
];

export const volumeTable = (volumes, whenEmpty, param) =>
  table(COLUMNS, paginate(volumes.map((row) => ({ ...row, key: row.volume })), param), whenEmpty);

export function volumesView() {
  const { value: all, error } = pollVolumes();
  if (!all) return [heading('Volumes'), note(error ? capitalize(error) : 'Asking the agent…')];
  const found = applyFilter(all, (row) => [row.volume, row.node, row.standby, ...row.mounted_by].join(' '));
  return [
    heading('Volumes', h('span.muted', number(all.length)), h('div.actions', filterBox('Filter volumes'))),
    volumeTable(found, all.length ? 'No volume matches.' : 'No volume or folder has a home.'),
  ];
}
