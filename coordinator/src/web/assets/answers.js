// Answers side by side: one column for each model, streamed from the fleet's servers.
"use strict";
const ANSWER_TOKENS = 256, RETRY_FOR = 10 * MINUTE;

// Returns the reply to a chat request. While no server is ready, tells `waiting` why and asks again.
async function reply(request, waiting) {
  for (const end = Date.now() + RETRY_FOR; ;) {
    const answer = await fetch("/v1/chat/completions", { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(request) });
    if (answer.ok) return answer;
    if (answer.status === 401) location.href = "/sign-in";
    const message = (await answer.json().catch(() => null))?.error?.message || `the coordinator answered ${answer.status}`;
    const pause = 1000 * Math.max(1, Number.parseInt(answer.headers.get("retry-after")));
    if (!(Date.now() + pause < end)) throw new Error(message);
    waiting(message);
    await new Promise((done) => setTimeout(done, pause));
  }
}

// Yields the first choice of each server-sent event.
async function* choices(answer) {
  for await (const line of linesOf(answer)) {
    if (!line.startsWith("data:")) continue;
    const data = line.slice("data:".length).trim();
    if (data === "[DONE]") return;
    const event = JSON.parse(data);
    if (event.error) throw new Error(event.error.message);
    if (event.choices?.length) yield event.choices[0];
  }
  throw new Error(BROKEN_OFF);
}

// Streams the answer of `model` into a column.
async function answerIn(column, model, question) {
  const reasoning = $(".reasoning", column), text = $(".said", column), status = $("[role=status]", column);
  const request = { model, messages: [{ role: "user", content: question }], max_tokens: ANSWER_TOKENS, temperature: 0, stream: true };
  try {
    for await (const { delta, finish_reason } of choices(await reply(request, (why) => fill(status, prose(why))))) {
      text.append(delta.content ?? "");
      if (delta.reasoning_content) reasoning.append(delta.reasoning_content);
      for (const { function: call } of delta.tool_calls ?? []) text.append(call.name ? `${text.textContent && "\n"}call of ${call.name}: ` : "", call.arguments ?? "");
      reasoning.hidden = !reasoning.textContent;
      status.textContent = finish_reason === "length" ? "Cut at the limit of tokens." : finish_reason === "tool_calls" ? "The model waits for a result, and this page runs no tools." : finish_reason && !text.textContent ? "The answer is empty." : "";
    }
  } catch (error) {
    fill(status, prose(error.message)).className = "bad";
  }
  column.removeAttribute("aria-busy");
}

// Puts a question above the earlier ones. `columns` have a `title` and a `model`.
function askAll(question, columns) {
  $("#answers").insertAdjacentHTML("afterbegin", shown(html`<article class="answers"><h3>${question}</h3><div class="columns">${columns.map(({ title }) =>
    html`<div aria-busy="true"><b>${title}</b><p class="reasoning muted" hidden></p><p class="said"></p><p class="muted" role="status">Waiting for a server…</p></div>`)}</div></article>`));
  $$(".columns > div", $("#answers article")).forEach((column, i) => answerIn(column, columns[i].model, question));
}
