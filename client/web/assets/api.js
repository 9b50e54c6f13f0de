// Calls to the server. The session consists of a cookie and of a key, which only pages of this origin can read.

const KEY = "skep-key";

export class NotLoggedIn extends Error {}
export class Refused extends Error {}

/** Exchanges the token in the address of the page for a session. */
export async function logIn() {
  const token = /^#login=(\w+)$/.exec(location.hash)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/");
  const { key } = await (await call("login", { token })).json();
  localStorage.setItem(KEY, key);
}

/** Ends the session. The link of the next login opens a new one. */
export async function logOut() {
  await call("logout", {}).catch(() => {});
  localStorage.removeItem(KEY);
  location.reload();
}

/** Sends a request: GET without a body, otherwise POST. Errors have the text of the server. */
export async function call(path, body, signal) {
  const response = await fetch(`/api/${path}`, {
    method: body ? "POST" : "GET",
    headers: { "skep-key": localStorage.getItem(KEY) ?? "" },
    body: body && JSON.stringify(body),
    signal,
  });
  if (response.ok) return response;
  const text = await response.text();
  throw response.status === 401 ? new NotLoggedIn(text) : response.status === 403 ? new Refused(text) : new Error(text);
}

/** Calls `take` with each line of a response. Fails if nothing arrives for `silence` milliseconds. */
export async function lines(path, body, take, { signal, silence }) {
  const stop = new AbortController();
  signal?.addEventListener("abort", () => stop.abort());
  let timer;
  const wait = () => {
    clearTimeout(timer);
    if (silence) timer = setTimeout(() => stop.abort(), silence);
  };
  wait();
  try {
    const response = await call(path, body, stop.signal);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let parts = [];
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      wait();
      const pieces = value.split("\n");
      const last = pieces.pop();
      for (const piece of pieces) {
        const line = parts.join("") + piece;
        parts = [];
        if (line) take(line);
      }
      if (last) parts.push(last);
    }
  } finally {
    clearTimeout(timer);
    stop.abort();
  }
}

export const pause = (milliseconds) => new Promise((done) => setTimeout(done, milliseconds));
