// API resources that the event stream does not carry.

import { get } from "./api.js";
import { redraw, store } from "./store.js";
import { problemBox, withData } from "./ui.js";

/**
 * Keeps the newest reply in the store, which is cleared at logout.
 * @template T
 */
export class Resource {
  #sent = 0;
  #received = 0;

  /** @param {string} path */
  constructor(path) {
    this.path = path;
  }

  /** @returns {T | undefined} */
  get value() {
    return store.data[this.path]?.value;
  }

  /** @param {(path: string) => Promise<T>} request */
  async load(request = get) {
    const { data } = store; // a late reply must not reach the next user's session
    const number = ++this.#sent;
    const result = await request(this.path).then((value) => ({ value }), (problem) => ({ problem }));
    if (number < this.#received) return;
    this.#received = number;
    data[this.path] = result;
    redraw();
  }

  /**
   * Draws the value, its error or a placeholder.
   * @param {(value: T) => unknown} draw
   */
  render(draw) {
    return withData([this.path], ({ value, problem }) => (problem ? problemBox(problem) : draw(value)));
  }
}
