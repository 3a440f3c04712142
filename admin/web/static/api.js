// Talks to this node's HTTP API, and to nothing else.

const base = "/api/v1";

// Problem is an error from the node (RFC 9457), or the lack of any answer.
export class Problem extends Error {
  constructor({ status = 0, code = "", title = "", detail = "", hint = "" }) {
    super(detail || title || "the node gave no reason");
    Object.assign(this, { status, code, title, hint });
  }
}

let csrf = null;

// setToken sets the CSRF token, which every request then carries.
export function setToken(token) {
  csrf = token;
}

let onLoggedOut = () => {};

// whenLoggedOut sets the function to call when the node asks for a login.
export function whenLoggedOut(then) {
  onLoggedOut = then;
}

// Most reads are quick. Changes and /fsck may read all keys of servers, which takes
// minutes.
const quick = 30_000;
const long = 12 * 60_000;

// ask sends a request and returns the JSON of the answer, null when it is empty.
export async function ask(method, path, body) {
  const headers = { Accept: "application/json" };
  if (csrf) headers["X-CSRF-Token"] = csrf;
  if (body !== undefined) headers["Content-Type"] = "application/json";
  let response;
  try {
    response = await fetch(base + path, {
      method, headers, body: body === undefined ? undefined : JSON.stringify(body),
      credentials: "same-origin", cache: "no-store", redirect: "error",
      signal: AbortSignal.timeout(method === "GET" && path !== "/fsck" ? quick : long),
    });
  } catch (error) {
    throw new Problem(error.name === "TimeoutError"
      ? { code: "TIMEOUT", detail: "The request timed out.", hint: change(method) }
      : { code: "UNREACHABLE", detail: "This node is unreachable.", hint: change(method) });
  }
  const text = await response.text();
  const answer = parse(text);
  if (response.ok) return answer;
  if (response.status === 401 && path !== "/session") onLoggedOut();
  throw new Problem({ title: response.statusText, ...answer, status: response.status });
}

function change(method) {
  return method === "GET" ? "" : "The change may have been applied. Check History before retrying.";
}

function parse(text) {
  try {
    return text === "" ? null : JSON.parse(text);
  } catch {
    return { detail: text.slice(0, 500) };
  }
}

export const get = (path) => ask("GET", path);
export const post = (path, body) => ask("POST", path, body ?? {});
export const put = (path, body) => ask("PUT", path, body);
export const edit = (path, body) => ask("PATCH", path, body);
export const remove = (path) => ask("DELETE", path);
// segment encodes a name as a segment of a path.
export const segment = (name) => encodeURIComponent(name);
