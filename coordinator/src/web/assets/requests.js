// Requests to the coordinator, and their errors in plain words.

const RETRY_MS = 15e3;
/** Statuses of an election, of a restart, and of a proxy without its coordinator. */
const UNAVAILABLE = [502, 503, 504];
export const BROKEN_OFF = "the answer broke off; ask again";

export class RequestError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if no reply came.
   */
  constructor(message, status) {
    super(message);
    this.status = status;
    this.isOutage = status === 0 || UNAVAILABLE.includes(status);
  }
}

/** @param {unknown} error */
export const asError = (error) =>
  error instanceof RequestError ? error : new RequestError(error instanceof Error ? error.message : String(error), 500);

/** @param {number} ms */
export const pause = (ms) => new Promise((resume) => setTimeout(resume, ms));

export const unanswered = () => Promise.reject(new RequestError("the coordinator does not answer", 0));

/**
 * Returns the error in a reply. Without a valid token, the visitor goes to the sign-in page, which leads back here.
 * @param {Response} reply
 */
export async function errorOf(reply) {
  if (reply.status === 401 && location.pathname !== "/sign-in") {
    const next = location.pathname + location.search + location.hash;
    location.replace(next === "/" ? "/sign-in" : `/sign-in?${new URLSearchParams({ next })}`);
    return new RequestError("sign in again", reply.status);
  }
  const message = (await reply.json().catch(() => null))?.error?.message;
  return new RequestError(message || `the coordinator has answered with status ${reply.status}`, reply.status);
}

/**
 * Sends one request, and returns a reply that is no error.
 * @param {string} path
 * @param {RequestInit} options
 */
export async function send(path, options) {
  const reply = await fetch(path, options).catch(unanswered);
  if (!reply.ok) throw await errorOf(reply);
  return reply;
}

/**
 * @param {string} path
 * @param {RequestInit} options
 * @returns {Promise<any>}
 */
export async function read(path, options) {
  const text = await (await send(path, options)).text().catch(unanswered);
  return JSON.parse(text || "null");
}

export const newRequestId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/**
 * Sends a request again during an election or a restart. All attempts have one `id`, so a change is applied once.
 * @param {string} path
 * @param {object} body A file is sent as it is, and all else as JSON.
 * @param {{ id: string, signal: AbortSignal, headers?: Record<string, string> }} options
 */
export async function post(path, body, { id, signal, headers }) {
  const [type, content] = body instanceof Blob ? ["octet-stream", body] : ["json", JSON.stringify(body)];
  const all = { "content-type": `application/${type}`, "idempotency-key": id, ...headers };
  for (const end = Date.now() + RETRY_MS; ; await pause(1000)) {
    try {
      return await read(path, { method: "POST", headers: all, body: content, signal });
    } catch (error) {
      if (signal.aborted || !asError(error).isOutage || Date.now() > end) throw error;
    }
  }
}

/**
 * Yields the complete lines of a reply as they arrive.
 * @param {Response} reply
 */
export async function* linesOf(reply) {
  if (!reply.body) return;
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let unread = ""; ;) {
      const { value, done } = await reader.read().catch(() => Promise.reject(new RequestError(BROKEN_OFF, 0)));
      if (done) return;
      const lines = (unread + value).split("\n");
      unread = lines.pop() ?? "";
      yield* lines;
    }
  } finally {
    // It fails if the connection has broken.
    reader.cancel().catch(() => {});
  }
}
