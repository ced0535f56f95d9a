// The coordinators. A single one is mentioned only if it has a problem or has lost files.
import { many, number } from "./format.js";
import { classes, html } from "./render.js";
import { section } from "./shell.js";
import { stackedTable } from "./tables.js";

/** @param {Member} member */
const hostOf = ({ address, id }) => address.split("://")[1] ?? id;

/** @param {Coordinators} coordinators */
export function coordinatorWarnings({ members, blobs_under_replicated: blobs }) {
  const away = members.filter((member) => !member.reachable).length;
  const problems = members.flatMap((member) => {
    const filling = (member.problems ?? []).filter((it) => it.kind === "filling").map((it) => it.message);
    return [member.reachable && member.problem, ...filling].map(
      (text) => text && `Coordinator ${hostOf(member)}: ${text}.`,
    );
  });
  const files =
    members.length > 1
      ? `${many(blobs, "stored file has", "stored files have")} too few copies.`
      : `${many(blobs, "stored file is", "stored files are")} lost.`;
  const unreachable = `${away} of ${members.length} coordinators ${away === 1 ? "is" : "are"} unreachable.`;
  const warnings = [away > 0 && unreachable, ...problems, blobs > 0 && files].filter(Boolean);
  return warnings.length > 0 && html`<p class="bad">${warnings.join(" ")}</p>`;
}

/** @param {number | null} n */
const count = (n) => (n === null ? "–" : number(n));

/** @param {Member} member */
function role({ reachable, role, problems, problem }) {
  const texts = problems?.map((it) => it.message) ?? [problem];
  return html`${reachable ? role : html`<span class="bad">unreachable</span>`}${texts.map((text) => text && html`<div class="muted small">${text}</div>`)}`;
}

/** @type {import("./tables.js").Column<Member>[]} */
const COLUMNS = [
  {
    title: "Address",
    cell: (it) =>
      html`<b>${/^https?:\/\//.test(it.address) ? html`<a href=${it.address}>${hostOf(it)}</a>` : it.id}</b>`,
  },
  { title: "Role", cell: role },
  { title: "Lag in log entries", classes: "n inline", label: "lag", cell: (it) => count(it.lag) },
  {
    title: "Files missing",
    classes: "n inline",
    label: "files missing",
    cell: (it) => html`<span class=${classes(it.blobs_missing && "warn")}>${count(it.blobs_missing)}</span>`,
  },
  { title: "Version", classes: "inline", label: "version", cell: (it) => it.version },
];

/** @param {Coordinators} coordinators */
export const coordinatorSection = ({ members }) =>
  members.length > 1 &&
  section(
    "coordinators",
    "Coordinators",
    stackedTable("members", COLUMNS, members, (it) => it.id),
  );
