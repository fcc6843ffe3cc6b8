// Requests to an agent or to `dunlin ui`. Each carries a secret that is stored for this origin, and so for this port.
// A cookie would also go to the applications on other ports of the host.

import { redrawSoon } from './dom.js';

/** True if an agent serves the page, and false if `dunlin ui` does. */
export const isDirect = location.protocol === 'https:';

/** While the server does not accept this browser, `refusal` says why. */
export const session = { refusal: null };

/** Exchanges the token of a one-time link for the session's secret. After a refusal, an earlier session stays. */
export async function logIn(token) {
  const response = await fetch('/login', { method: 'POST', body: token });
  if (response.ok) localStorage.setItem('session', (await response.json()).session);
}

export async function request(path, options, secret = localStorage.getItem('session')) {
  const response = await fetch(path, { ...options, headers: { authorization: `Bearer ${secret}` } }).catch(() => {
    throw new Error(isDirect ? 'the node does not answer' : 'the command dunlin ui does not answer');
  });
  const { error, remedy } = response.ok ? {} : await response.json();
  if (secret === localStorage.getItem('session')) session.refusal = response.status === 401 ? error : null;
  if (!response.ok) throw Object.assign(new Error(error), { remedy, status: response.status });
  return response;
}

/** Sends a GET request, or a POST request if there is a body, and returns the JSON response. */
export async function call(path, body) {
  const response = await request(path, body && { method: 'POST', body: JSON.stringify(body) });
  return response.json();
}

/** Yields the complete lines of a streamed response, in batches as they arrive. */
export async function* readLines(path, signal) {
  const response = await request(path, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = '';
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (unfinished + piece.value).split('\n');
    unfinished = lines.pop();
    yield lines;
  }
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const polled = new Map();

/**
 * Returns the latest `{ value, error }` of a request, and repeats the request once that is older than `intervalMs`.
 * Views call this while they draw, so only what is on screen is polled. Requests with one `key` share their result.
 * `load` replaces the request for JSON.
 */
export function poll(path, intervalMs, { body, key = path + JSON.stringify(body), load = call } = {}) {
  if (!polled.has(key)) polled.set(key, {});
  const entry = polled.get(key);
  entry.isUsed = true;
  if (!entry.isLoading && (entry.path !== path || Date.now() >= entry.dueAt)) {
    Object.assign(entry, { path, isLoading: true });
    const finish = (result) => {
      Object.assign(entry, result, { isLoading: false, dueAt: Date.now() + intervalMs });
      redrawSoon();
    };
    load(path, body).then(
      (value) => finish({ value, error: null }),
      (error) => finish({ value: null, error: error.message }),
    );
  }
  return entry;
}

/** Forgets the results that no view has asked for since the last call. */
export function forgetUnusedPolls() {
  for (const [key, entry] of polled) {
    if (!entry.isUsed) polled.delete(key);
    entry.isUsed = false;
  }
}

/** Repeats all requests at the next redraw. */
export function refreshPolls() {
  for (const entry of polled.values()) entry.dueAt = 0;
}

/** The user, once the agent has answered. */
export const currentUser = () => poll('/v1/me', 15_000).value ?? null;

const ROLES = ['read', 'deploy', 'admin'];

export const hasRole = (role) => ROLES.indexOf(currentUser()?.role) >= ROLES.indexOf(role);

export const seesAllStacks = () => currentUser()?.stacks.length === 0;
