// Bars of memory, and the answers of all GPUs to one job.
import { GiB, gib, number, percent, size, sum } from "./format.js";
import { gpuName } from "./job-names.js";
import { classes, html } from "./render.js";
import { prose } from "./text.js";

/** @type {Record<string, string | undefined>} */
const VERDICTS = {
  fits: "fits now",
  full: "takes no more jobs",
  unsuitable: "lacks what the recipe asks for",
  held: "kept for a job that waits longer",
  unavailable: "takes no jobs now",
  placed: "runs here",
};

/** @param {string | null | undefined} device */
export const estimatedFor = (device) => (device ? `estimated for a ${device === "cpu" ? "CPU" : "GPU"}` : "estimated");

/** @param {number} part */
export const meter = (part) =>
  html`<svg class="meter" role="img" aria-label=${percent(part)}><rect class="track" width="100%" height="100%" rx="2"/><rect class="used" width="${100 * part}%" height="100%" rx="2"/></svg>`;

/**
 * Shows the memory of a GPU. All bars of a page have one `scale`, so that a small GPU looks small.
 * @param {{ total: number, reserved: number, others: number, away?: boolean }} memory
 * @param {number} scale
 * @param {number} need Bytes of one more job.
 */
export function memoryBar({ total, reserved, others, away }, scale, need = 0) {
  const at = (/** @type {number} */ bytes) => `${Math.max(0, (100 * bytes) / scale)}%`;
  if (away) {
    return html`<svg class="mem" role="img" aria-label="${gib(total)}, away"><rect class="away" width=${at(total)} height="100%" rx="2"/></svg>`;
  }
  /** @type {(kind: string, start: number, bytes: number) => Shown} */
  const piece = (kind, start, bytes) => html`<rect class=${kind} x=${at(start)} width=${at(bytes)} height="100%"/>`;
  const [taken, usable] = [others + reserved, total - Math.min(total / 25, GiB / 2)];
  const fits = Math.max(0, Math.min(need, usable - taken));
  return html`<svg class="mem" role="img" aria-label="${gib(reserved)} reserved for jobs, ${gib(others)} used by others, of ${gib(total)}">
    <rect class="track" width=${at(total)} height="100%" rx="2"/>${piece("others", 0, others)}${piece("used", others, reserved)}
    ${need > 0 && [piece("new", taken, fits), piece("over", taken + fits, need - fits)]}</svg>`;
}

/**
 * @param {string} kind
 * @param {string} text
 */
export const swatch = (kind, text) =>
  html`<span><svg aria-hidden="true"><rect class=${kind} width="100%" height="100%" rx="2"/></svg>${text}</span>`;

/** @param {Shown[]} more */
export const memoryKey = (...more) =>
  html`<span class="key mem-key">${swatch("used", "reserved for jobs")}${swatch("others", "used by others")}${more}</span>`;

export const fitsKey = () => memoryKey(swatch("new", "this job"), swatch("over", "no room"));

/**
 * Shows the parts of an estimate.
 * @param {Numbers} estimate
 */
export function estimateTable(estimate) {
  const rows = Object.entries(estimate)
    .filter(([, bytes]) => bytes > 0)
    .map(
      ([name, bytes]) =>
        html`<tr><th scope="row">${name}</th><td class="wide">${meter(bytes / sum(estimate))}</td><td class="n">${size(bytes)}</td></tr>`,
    );
  return html`<table class="pieces"><thead class="hidden"><tr><th>Part</th><th>Share</th><th>Memory</th></tr></thead><tbody>${rows}</tbody></table>`;
}

/**
 * Shows the answer of each GPU, as `fleetune job explain` has it.
 * @param {Explanation} explanation
 */
export function verdicts({ gpus }) {
  const ends = gpus.flatMap((it) => [
    it.gpu.vram_bytes_total,
    it.vram_bytes_reserved + it.vram_bytes_foreign + it.vram_bytes_needed,
  ]);
  const scale = Math.max(GiB, ...ends);
  const rows = gpus.map(({ agent, gpu, verdict, reason, ...it }) => {
    const memory = { total: gpu.vram_bytes_total, reserved: it.vram_bytes_reserved, others: it.vram_bytes_foreign };
    const answer = reason ? prose(reason) : (VERDICTS[verdict] ?? verdict.replaceAll("_", " "));
    return html`<tr role="row" key=${agent}><th role="rowheader" scope="row"><b>${agent}</b><div class="muted small">${gpuName(gpu)}, ${number(memory.total / GiB)} GiB</div></th>
      <td role="cell">${memoryBar(memory, scale, it.vram_bytes_needed)}<div class="answer"><span class=${classes(verdict === "fits" && "good")}>${answer}</span></div></td></tr>`;
  });
  return html`<table role="table" class="fits stack"><thead class="hidden"><tr role="row"><th role="columnheader">GPU</th><th role="columnheader">Memory with this job</th></tr></thead><tbody>${rows}</tbody></table>`;
}
