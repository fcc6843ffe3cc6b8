// Requests to `dunlin ui`. Each carries the session's secret, which is stored for this origin and so for this port.

import { redrawSoon } from './dom.js';

/** `isRefused` is true while the command does not accept this browser. */
export const session = { isRefused: false };

/** Exchanges the token of a one-time link for the session's secret. After a refusal, an earlier session stays. */
export async function logIn(token) {
  const response = await fetch('/login', { method: 'POST', body: token });
  if (response.ok) localStorage.setItem('session', (await response.json()).session);
}

async function request(path, options) {
  const headers = { authorization: `Bearer ${localStorage.getItem('session')}` };
  const response = await fetch(path, { ...options, headers }).catch(() => {
    throw new Error('the command dunlin ui does not answer');
  });
  session.isRefused = response.status === 401;
  if (!response.ok) throw new Error((await response.json()).error);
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
 */
export function poll(path, intervalMs, { body, key = path + JSON.stringify(body) } = {}) {
  if (!polled.has(key)) polled.set(key, {});
  const entry = polled.get(key);
  entry.isUsed = true;
  if (!entry.isLoading && (entry.path !== path || Date.now() >= entry.dueAt)) {
    Object.assign(entry, { path, isLoading: true });
    const finish = (result) => {
      Object.assign(entry, result, { isLoading: false, dueAt: Date.now() + intervalMs });
      redrawSoon();
    };
    call(path, body).then(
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
