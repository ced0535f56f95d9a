// Answers side by side: one column for each model, streamed from the fleet's servers.
import { MINUTE } from "./format.js";
import { html, useEffect, useState } from "./render.js";
import { asError, BROKEN_OFF, errorOf, linesOf, pause, unanswered } from "./requests.js";
import { prose } from "./text.js";

const ANSWER_TOKENS = 256;
const RETRY_MS = 10 * MINUTE;
/** @type {Record<string, string | undefined>} */
const ENDS = {
  length: "Cut at the limit of tokens.",
  tool_calls: "The model waits for a result, and this page runs no tools.",
};

/** @typedef {{ title: string, model: string }} Answerer */
/** @typedef {{ text: string, reasoning: string, status: string, hasFailed?: boolean, hasEnded?: boolean }} Progress */

/**
 * @typedef {object} Choice
 * @property {{ content?: string, reasoning_content?: string, tool_calls?: { function: { name?: string, arguments?: string } }[] }} delta
 * @property {string | null} finish_reason
 */

/**
 * Returns the reply to a chat request. While no server is ready, it tells `waiting` why and asks again.
 * @param {object} request
 * @param {(why: string) => void} waiting
 * @param {AbortSignal} signal
 */
async function chat(request, waiting, signal) {
  const options = {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(request),
    signal,
  };
  for (const end = Date.now() + RETRY_MS; ;) {
    const reply = await fetch("/v1/chat/completions", options).catch(unanswered);
    if (reply.ok) return reply;
    const [error, seconds] = [await errorOf(reply), Number.parseInt(reply.headers.get("retry-after") ?? "", 10)];
    if (Number.isNaN(seconds) || Date.now() + 1000 * seconds > end) throw error;
    waiting(error.message);
    await pause(1000 * Math.max(1, seconds));
  }
}

/**
 * Yields the first choice of each server-sent event.
 * @param {Response} reply
 * @returns {AsyncGenerator<Choice>}
 */
async function* choices(reply) {
  for await (const line of linesOf(reply)) {
    if (!line.startsWith("data:")) continue;
    const data = line.slice("data:".length).trim();
    if (data === "[DONE]") return;
    const event = JSON.parse(data);
    if (event.error) throw new Error(event.error.message);
    if (event.choices?.length) yield event.choices[0];
  }
  throw new Error(BROKEN_OFF);
}

/**
 * @param {Progress} before
 * @param {Choice} choice
 * @returns {Progress}
 */
function continued(before, { delta, finish_reason: end }) {
  let text = before.text + (delta.content ?? "");
  for (const { function: call } of delta.tool_calls ?? []) {
    text += `${call.name ? `${text && "\n"}call of ${call.name}: ` : ""}${call.arguments ?? ""}`;
  }
  const status = end ? (ENDS[end] ?? (text ? "" : "The answer is empty.")) : "";
  return { text, reasoning: before.reasoning + (delta.reasoning_content ?? ""), status };
}

/** @param {Answerer & { question: string }} props */
function AnswerColumn({ title, model, question }) {
  const [progress, update] = useState(
    /** @type {Progress} */ ({ text: "", reasoning: "", status: "Waiting for a server…" }),
  );
  const [asking] = useState(() => new AbortController());
  const note = (/** @type {Partial<Progress>} */ change) => update((it) => ({ ...it, ...change }));
  async function stream() {
    const request = {
      model,
      messages: [{ role: "user", content: question }],
      max_tokens: ANSWER_TOKENS,
      temperature: 0,
      stream: true,
    };
    try {
      for await (const choice of choices(await chat(request, (status) => note({ status }), asking.signal)))
        update((it) => continued(it, choice));
    } catch (error) {
      note(asking.signal.aborted ? { status: "Abandoned." } : { status: asError(error).message, hasFailed: true });
    }
    note({ hasEnded: true });
  }
  useEffect(() => void stream(), []);
  const { text, reasoning, status, hasFailed, hasEnded } = progress;
  return html`<div aria-busy=${hasEnded ? undefined : true}><b>${title}</b>${reasoning && html`<p class="reasoning muted">${reasoning}</p>`}<p class="said">${text}</p>
    <p class=${hasFailed ? "bad" : "muted"} role="status">${prose(status)}</p>${!hasEnded && html`<button class="link" onClick=${() => asking.abort()}>Abandon</button>`}</div>`;
}

/**
 * Shows the questions so far, the newest first.
 * @param {{ question: string, answerers: Answerer[] }[]} asked
 */
export const answerList = (asked) =>
  asked
    .map(
      ({ question, answerers }, index) =>
        html`<article key=${index} class="answers"><h3>${question}</h3>
          <div class="columns">${answerers.map((it) => html`<${AnswerColumn} ...${it} question=${question} />`)}</div></article>`,
    )
    .reverse();
