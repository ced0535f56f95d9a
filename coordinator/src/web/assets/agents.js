// An agent's name and status, for the fleet's page and for that of its machine.
import { addressOf } from "./job-names.js";
import { html } from "./render.js";
import { moment } from "./times.js";

/** @param {string} name */
export const agentLink = (name, id = `agent-${name}`) =>
  html`<a id=${id} href=${addressOf("agents", name)}><b>${name}</b></a>`;

/**
 * Returns whether an agent was temporary and has left.
 * @param {Agent} agent
 */
export const isGone = (agent) => agent.status === "ended";

/**
 * Describes the status of an agent, with its reason.
 * @param {Agent} agent
 */
export function statusText(agent) {
  if (agent.status === "booked") {
    const { user, end_ms } = agent.booking;
    return html`booked${user && ` by ${user}`} until ${moment(end_ms)}`;
  }
  const text = (agent.connected && agent.unavailable) || agent.status;
  return html`<span class=${agent.has_problem ? "bad" : "muted"}>${text}</span>`;
}
