// Holds three turns with parallel tools, through the default OpenAI provider of Vercel's AI SDK.
// The model is that of `scripted_agent.py`. Exits 1 when a check fails.
//
//     OPENAI_BASE_URL=… OPENAI_API_KEY=… node with_ai_sdk.cjs MODEL

const assert = require("node:assert/strict");
const { openai } = require("@ai-sdk/openai");
const { generateText, stepCountIs, streamText, tool } = require("ai");
const { z } = require("zod");

const ANSWER = "Oslo is cold, and Cairo is hot.";
const lookUp = tool({
  description: "Returns the weather of a city.",
  inputSchema: z.object({ city: z.string() }),
  execute: ({ city }) => ({ Oslo: "cold", Cairo: "hot" })[city],
});

async function converse(generate, model, providerOptions) {
  const messages = [];
  for (const question of ["Weather?", "And now?", "Still?"]) {
    messages.push({ role: "user", content: question });
    const result = await generate({
      model,
      messages,
      providerOptions,
      tools: { look_up: lookUp },
      stopWhen: stepCountIs(2),
      temperature: 0,
      maxRetries: 0,
      experimental_telemetry: { isEnabled: false },
    });
    assert.equal(await result.text, ANSWER, question);
    const [calls, results, answer] = await result.responseMessages;
    // An application may record results as they finish.
    messages.push(calls, { ...results, content: [...results.content].reverse() }, answer);
  }
}

async function main(name) {
  // Without it, the client would turn to its default host.
  assert.ok(process.env.OPENAI_BASE_URL);
  for (const generate of [generateText, streamText]) {
    await converse(generate, openai(name));
  }
  await converse(generateText, openai(name), { openai: { store: false } });
  await converse(streamText, openai.chat(name));
  console.log(`${name} at ${process.env.OPENAI_BASE_URL}: the AI SDK with parallel tools, references and streams`);
}

main(process.argv[2]);
