// The entry point: logs in, follows the cluster, and draws the frame around the view that the address names.

import { currentUser, forgetUnusedPolls, isDirect, logIn, session } from './api.js';
import { connection, followCluster } from './cluster.js';
import { h, patch, redrawNow, redrawSoon, setDrawFunction } from './dom.js';
import { clock, number } from './format.js';
import { handleKey, showHelp } from './keys.js';
import { currentRoute, href } from './route.js';
import { eventsView } from './views/events.js';
import { logOut, loginView } from './views/login.js';
import { closeLog, logsView, scrollLog } from './views/logs.js';
import { nodeView, nodesView } from './views/nodes.js';
import { overview } from './views/overview.js';
import { rootProblems, worstTone } from './views/problems.js';
import { replicaView, replicasView } from './views/replicas.js';
import { serviceView } from './views/services.js';
import { volumesView } from './views/volumes.js';
import { whatIfView } from './views/whatif.js';
import { badge, facts, note, showDialog } from './widgets.js';

const TABS = ['Overview', 'Replicas', 'Nodes', 'Logs', 'Events', 'Volumes'];

/** Each view's function, and the tab that it belongs to. */
const VIEWS = new Map([
  ['overview', [overview, 'Overview']],
  ['service', [serviceView, 'Overview']],
  ['replicas', [replicasView, 'Replicas']],
  ['replica', [replicaView, 'Replicas']],
  ['nodes', [nodesView, 'Nodes']],
  ['node', [nodeView, 'Nodes']],
  ['whatif', [whatIfView, 'Nodes']],
  ['logs', [logsView, 'Logs']],
  ['events', [eventsView, 'Events']],
  ['volumes', [volumesView, 'Volumes']],
]);

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  dataset.theme = isDark ? 'light' : 'dark';
  localStorage.setItem('theme', dataset.theme);
}

const iconButton = (id, icon, title, onclick) => h('button.icon', { id, title, 'aria-label': title, onclick }, icon);

function showUser({ name, role, stacks, expires_ms: expiry }) {
  const all = [['Role', role], ['Stacks', stacks.join(', ') || 'all'], ['Until', new Date(expiry).toDateString()]];
  showDialog(`Logged in as ${name}`, facts(all), ['Log out', logOut]);
}

function header(currentTab) {
  const problems = rootProblems();
  const user = currentUser();
  const counter = problems.length > 0 && h('span.counter', { class: worstTone(problems) }, number(problems.length));
  const tab = (name) =>
    h('a', { href: href(name.toLowerCase()), 'aria-current': name === currentTab && 'page' },
      name, name === 'Overview' && counter);
  return h('header',
    h('span.brand', h('img', { src: 'icon.svg', alt: '' }), 'dunlin'),
    h('nav', TABS.map(tab)),
    h('span.connection', connection.error
      ? badge('bad', 'disconnected')
      : connection.node && badge('ok', `live from ${connection.node}`)),
    isDirect && user && h('button.user', { onclick: () => showUser(user) }, user.name),
    iconButton('theme', '◐', 'Dark or light', toggleTheme),
    iconButton('help', '?', 'Keys', showHelp));
}

function drawPage() {
  const { view, params } = currentRoute();
  const [drawView, tab] = VIEWS.get(view) ?? VIEWS.get('overview');
  const { node, error, syncedAt } = connection;
  if (drawView !== logsView || session.refusal) closeLog();
  const banner = error &&
    h('p.banner', { role: 'alert' }, `Disconnected: ${error}`, node && ` · showing the state of ${clock(syncedAt)}`);
  const content = () =>
    h('main', { key: view, tabindex: -1, class: error && 'stale' }, node ? drawView(params) : note('Connecting…'));
  patch(document.getElementById('page'), session.refusal ? [loginView()] : [header(tab), banner, content()]);
  document.title = `${params.name ?? params.of ?? tab} · dunlin`;
  forgetUnusedPolls();
  scrollLog();
}

/** Uses the token of a one-time link, and removes it from the address and the history. */
async function redeemLink() {
  const [, token] = location.hash.match(/^#login=(.*)/) ?? [];
  if (token === undefined) return;
  history.replaceState(null, '', '/');
  await logIn(token);
}

async function navigate() {
  await redeemLink();
  redrawNow();
  scrollTo(0, 0);
  document.querySelector('main').focus({ preventScroll: true });
}

document.documentElement.dataset.theme = localStorage.getItem('theme') ?? '';
setDrawFunction(drawPage);
addEventListener('hashchange', navigate);
addEventListener('keydown', handleKey);
await redeemLink();
redrawNow();
followCluster();
// Ages grow and polls fall due even while no row changes.
setInterval(() => document.hidden || redrawSoon(), 1000);
