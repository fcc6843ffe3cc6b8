// The page's copy of the cluster's rows, kept current by `GET /v1/changes`.

import { isDirect, readLines, session, sleep } from './api.js';
import { redrawSoon } from './dom.js';
import { compareNames, stackOf } from './format.js';

/** The agent sends a heartbeat every 10 s, so a stream that is silent for this long is dead. */
const SILENCE_MS = 30_000;
const RETRY_MS = 1000;

/** `node` is the agent's node, and null before the first rows. `error` says why the rows may be out of date. */
export const connection = { node: null, error: null, syncedAt: 0 };

const tables = new Map();
/** The sorted rows of each topic that has not changed since it was sorted. */
const sorted = new Map();
let looping = new Set();
let clockOffset = 0;
let lastId = null;

const ORDER = {
  problems: (a, b) => a.rank - b.rank || compareNames(a.key, b.key),
  nodes: (a, b) => compareNames(a.zone, b.zone) || compareNames(a.name, b.name),
  stacks: (a, b) => compareNames(a.stack, b.stack),
  services: (a, b) => compareNames(a.service, b.service),
  rollouts: (a, b) => compareNames(a.service, b.service),
  allocations: (a, b) => compareNames(a.replica, b.replica) || b.epoch - a.epoch,
  events: (a, b) => compareNames(b.key, a.key),
};

/** The time by the agent's clock. */
export const now = () => Date.now() + clockOffset;

export const findRow = (topic, key) => tables.get(topic)?.get(key);

/** The rows of a topic in display order, each with its `key`. The array is the same object until the topic changes. */
export function rows(topic) {
  if (!sorted.has(topic)) sorted.set(topic, [...(tables.get(topic)?.values() ?? [])].sort(ORDER[topic]));
  return sorted.get(topic);
}

const withoutLost = new WeakMap();

/** The allocations, without the lost ones whose replica has a newer row. So a replica has one state. */
export function replicas() {
  const all = rows('allocations');
  if (!withoutLost.has(all)) {
    const keep = (group) => (group.every(isLost) ? [group[0]] : group.filter((row) => !isLost(row)));
    withoutLost.set(all, [...Map.groupBy(all, (row) => row.replica).values()].flatMap(keep));
  }
  return withoutLost.get(all);
}

export const isLost = (allocation) => allocation.phase === 'lost';

/** The allocations in a crash loop. A problem gives their number, and they are those that exited last. */
function findLooping() {
  const canLoop = (row) => row.restarts > 1 && !['stopping', 'exited', 'failed', 'lost'].includes(row.phase);
  const exitTime = (row) => row.last_exit?.at_ms ?? 0;
  const ofProblem = ({ subject, count }) => {
    const own = rows('allocations').filter((row) => row.service === subject && canLoop(row));
    return own.sort((a, b) => exitTime(b) - exitTime(a)).slice(0, count);
  };
  return new Set(rows('problems').filter(({ reason }) => reason === 'crash-loop').flatMap(ofProblem));
}

export const isLooping = (allocation) => looping.has(allocation);

/** The ready replicas of a service or a stack, without those that only run between two crashes. */
export function countSteady({ service, stack, ready }) {
  const isOwn = (row) => row.service === service || stackOf(row.service) === stack;
  return Math.max(0, ready - [...looping].filter((row) => row.ready && isOwn(row)).length);
}

function applyRows({ topic, put, delete: deleted }) {
  if (!tables.has(topic)) tables.set(topic, new Map());
  const table = tables.get(topic);
  for (const key of deleted) table.delete(key);
  for (const [key, row] of Object.entries(put)) table.set(key, Object.assign(row, { key }));
  sorted.delete(topic);
}

/** Applies the messages up to a `synced` together, because only then are the rows consistent. */
function applyBatch(messages) {
  for (const { event, id, data } of messages) {
    if (event === 'reset') {
      tables.clear();
      sorted.clear();
    } else if (event === 'rows') {
      applyRows(JSON.parse(data));
    } else if (event === 'synced') {
      const { now_ms: wall, node } = JSON.parse(data);
      clockOffset = wall - Date.now();
      lastId = id;
      Object.assign(connection, { node, error: null, syncedAt: wall });
    }
  }
  looping = findLooping();
  redrawSoon();
}

async function readChanges(stop) {
  const path = lastId ? `/v1/changes?since=${encodeURIComponent(lastId)}` : '/v1/changes';
  const batch = [];
  let message = {};
  let heardAt = Date.now();
  const watchdog = setInterval(() => Date.now() - heardAt > SILENCE_MS && stop.abort(), RETRY_MS);
  try {
    for await (const lines of readLines(path, stop.signal)) {
      heardAt = Date.now();
      for (const line of lines) {
        const [, field, value] = line.match(/^(\w+): ?(.*)$/s) ?? [];
        if (field) message[field] = value;
        if (line !== '') continue;
        batch.push(message);
        if (message.event === 'synced') applyBatch(batch.splice(0));
        message = {};
      }
    }
  } finally {
    clearInterval(watchdog);
  }
}

/** Follows the cluster forever. A hidden tab disconnects, because all tabs share the browser's six connections. */
export async function followCluster() {
  let stop;
  let wake = () => {};
  document.addEventListener('visibilitychange', () => (document.hidden ? stop?.abort('hidden') : wake()));
  for (;;) {
    if (document.hidden) await new Promise((resolve) => (wake = resolve));
    stop = new AbortController();
    const error = await readChanges(stop).catch((error) => error);
    if (stop.signal.reason === 'hidden') continue;
    connection.error = stop.signal.aborted ? 'the agent is silent' : (error?.message ?? 'the connection was closed');
    redrawSoon();
    await sleep(isDirect && session.refusal ? SILENCE_MS : RETRY_MS);
  }
}
