// Data that the page asks for only while it shows them.

import { Refused, call } from "./api.js";
import { refresh } from "./dom.js";

/** The minimum time between two requests for the same thing, in milliseconds. */
const PAUSE = 1500;

/** The latest answer of the server about one thing. `receive` is called with each answer and its path. */
export class Source {
  value = null;
  problem = "";
  isRefused = false;
  isBusy = false;
  #path = "";
  #version = "";
  #asked = -Infinity;
  #receive;

  constructor(receive) {
    this.#receive = receive;
  }

  /** Returns the latest answer, or `null`. Asks again after `every` seconds, or if `version` has changed. */
  read(path, { every = Infinity, version = "" }) {
    const isOther = path !== this.#path;
    const age = performance.now() - this.#asked;
    if (isOther) [this.#path, this.value, this.problem] = [path, null, ""];
    const isDue = age > every * 1000 || (age > PAUSE && version !== this.#version) || (age > 3 * PAUSE && this.problem);
    if (isOther || (isDue && !this.isRefused && !this.isBusy && !document.hidden)) {
      this.#version = version;
      this.#ask();
    }
    return this.value;
  }

  /** Asks for a new answer in place of the one that browsers share. */
  renew() {
    if (!this.isBusy) this.#ask({});
    refresh();
  }

  async #ask(body) {
    const asked = this.#asked = performance.now();
    this.isBusy = true;
    const [value, error] = await call(this.#path, body).then((response) => response.json())
      .then((value) => [value], (error) => [null, error]);
    if (asked !== this.#asked) return;
    Object.assign(this, { value: value ?? this.value, problem: error?.message ?? "", isRefused: error instanceof Refused, isBusy: false });
    if (value) this.#receive?.(value, this.#path);
    refresh();
  }
}
