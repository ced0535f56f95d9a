// One chart of lines over steps, as inline SVG. It is drawn at the width that it has, so text never scales.
import { query, remember, toggled } from "./address.js";
import { isLog, resetZoom, smoothing, stepRange, zoom, zoomedValues } from "./chart-view.js";
import { measured, number } from "./format.js";
import { classes, html, Store, useRef, useState, useWidth } from "./render.js";
import { axisScale, extent, isPlaced, logTicks, path, rangeOf, smooth, tickLabels, ticks } from "./scales.js";

/**
 * @typedef {object} Line
 * @property {Point[]} points
 * @property {string} kind Its classes.
 * @property {string} [id] The numbers of its jobs, separated by spaces.
 * @property {string} [name]
 * @property {boolean} [isHeldOut]
 * @property {boolean} [isExact] Whether its values have no noise to smooth.
 * @property {boolean} [isQuiet] Whether the legend leaves it out.
 */

/** @typedef {{ name: string, title: string, isLarge: boolean, series: Line[] }} Chart */
/** @typedef {ReturnType<typeof axisScale>} Scale */
/** @typedef {{ X: Scale, Y: Scale, bottom: number, last: number }} Frame */
/** @typedef {{ x: number[], y: number[] | null }} Box */

/** Most evaluations that get a dot each. */
const DOTS_MAX = 60;

/** Step of the cross-hair, which all charts share. */
const cursor = new Store(/** @type {number | null} */ (null));

/** @param {Line} line */
const hasDots = (line) => line.points.length < (line.isHeldOut ? DOTS_MAX : 2);

/** @param {Line} line */
export const canSmooth = (line) => !line.isExact && !hasDots(line);

/**
 * @param {Line} line
 * @param {number} last
 */
function inView({ points }, last) {
  const [from, to] = stepRange(last);
  return points.filter(([step]) => from <= step && step <= to);
}

/**
 * Shows a line, in front of the measured values if it is smoothed, and of their range if it has one.
 * @param {Line} line
 * @param {Frame} frame
 */
function curve(line, { X, Y, bottom, last }) {
  const { id, name, kind, points } = line;
  const pixels = (/** @type {Point[]} */ some, at = 1) => some.map((it) => [X.at(it[0]), Y.at(it[at] ?? it[1])]);
  const reach = canSmooth(line) ? Math.round((smoothing() / 100) * Math.min(inView(line, last).length / 8, 40)) : 0;
  const outline = () =>
    [...pixels(points, 2), ...pixels(points, 3).reverse()].map(([x, y]) => [x, Number.isFinite(y) ? y : bottom]);
  return html`<g class=${kind} data-id=${id}>${id && html`<title>${name}</title>`}
    ${points.some((point) => point.length > 2) && html`<path class="band" d=${path(outline())}/>`}
    ${reach > 0 && html`<path class="raw" d=${path(pixels(points))}/>`}<path class="line" d=${path(pixels(smooth(points, reach)))}/>
    ${
      hasDots(line) &&
      pixels(points)
        .filter(isPlaced)
        .map(([x, y]) => html`<circle class="dot" r="3" cx=${x} cy=${y}/>`)
    }</g>`;
}

/**
 * Shows the measured values that are nearest to the cross-hair, or else the last ones.
 * @param {{ series: Line[], last: number }} props
 */
function Readout({ series, last }) {
  const at = cursor.use() ?? stepRange(last)[1];
  const entries = series.map((line) => {
    const points = line.isQuiet ? [] : inView(line, last);
    if (!points.length) return false;
    const [step, value] = points.reduce((best, point) =>
      Math.abs(point[0] - at) < Math.abs(best[0] - at) ? point : best,
    );
    const name = line.name && html`<i class="swatch ${line.kind}"></i>${`${line.name} `}`;
    return html`<span data-id=${line.id}>${name}<b>${measured(value)}</b> at <span class="step">${number(step)}</span></span>`;
  });
  return html`<div class="readout small">${entries}</div>`;
}

/** @param {Frame} frame */
function CrossHair({ X, bottom, last }) {
  const [at, [from, to]] = [cursor.use(), stepRange(last)];
  return (
    at !== null &&
    from <= at &&
    at <= to &&
    html`<line class="cross" x1=${X.at(at)} x2=${X.at(at)} y1="0" y2=${bottom}/>`
  );
}

/**
 * @param {KeyboardEvent} event
 * @param {number} last
 */
function press(event, last) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const [from, to] = stepRange(last);
  const [span, at] = [to - from, cursor.value ?? to];
  const side = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  const factor = { "+": 0.5, "=": 0.5, "-": 2 }[event.key];
  if (factor) {
    zoom({ start: at - (at - from) * factor, span: span * factor, last });
  } else if (side) {
    const stride = side * Math.ceil(span / 60);
    const step = Math.max(0, Math.min(last, Math.round(at) + stride));
    if (step < from || step > to) zoom({ start: from + stride, span, last });
    cursor.set(step);
  } else if (["0", "Escape"].includes(event.key)) {
    resetZoom();
  } else {
    return;
  }
  event.preventDefault();
}

/**
 * Returns the dragged box, and the handlers by which a pointer zooms and moves the cross-hair.
 * @param {string} name
 * @param {Frame} frame
 * @returns {[Box | null, Record<string, (event: PointerEvent & { currentTarget: Element }) => void>]}
 */
function usePointer(name, { X, Y, bottom, last }) {
  const [box, setBox] = useState(/** @type {Box | null} */ (null));
  const anchor = useRef(/** @type {number[] | null} */ (null));
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const pixel = ({ currentTarget, clientX, clientY }) => {
    const [{ left, top }, [first, end]] = [currentTarget.getBoundingClientRect(), stepRange(last).map(X.at)];
    return [Math.min(end, Math.max(first, clientX - left)), Math.min(bottom, Math.max(0, clientY - top))];
  };
  /**
   * A flat box has no `y`, and selects steps only.
   * @param {PointerEvent & { currentTarget: Element }} event
   */
  const selection = (event) => {
    const start = anchor.current;
    if (!start) return null;
    const [x, y] = pixel(event).map((end, axis) => extent([end, start[axis]]));
    return x[1] - x[0] < 8 ? null : { x, y: y[1] - y[0] < 24 || event.pointerType === "touch" ? null : y };
  };
  /** @param {Box | null} chosen */
  const release = (chosen) => {
    anchor.current = null;
    setBox(null);
    if (!chosen) return;
    const [start, end] = chosen.x.map(X.value);
    const values = chosen.y
      ?.map((y) => Y.value(y).toPrecision(6))
      .reverse()
      .join();
    zoom({ start, span: end - start, last }, { [`y.${name}`]: values });
  };
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const move = (event) => {
    setBox(selection(event));
    cursor.set(X.value(pixel(event)[0]));
  };
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const down = (event) => {
    if (event.button) return;
    anchor.current = pixel(event);
    event.currentTarget.setPointerCapture(event.pointerId);
    move(event);
  };
  return [
    box,
    {
      onPointerDown: down,
      onPointerMove: move,
      onPointerUp: (event) => release(selection(event)),
      onPointerCancel: () => release(null),
      onPointerLeave: (event) => event.pointerType !== "touch" && cursor.set(null),
    },
  ];
}

/**
 * @param {Box} box
 * @param {number} bottom
 */
function brush({ x: [left, right], y }, bottom) {
  const [top, end] = y ?? [0, bottom];
  return html`<rect class="brush" x=${left} y=${top} width=${right - left} height=${end - top}/>`;
}

/** @param {Chart & { last: number }} props */
export function LineChart({ name, title, isLarge, series, last }) {
  const [figure, width] = useWidth();
  const [log, steps] = [isLog(name), stepRange(last)];
  const height = isLarge ? Math.min(300, Math.round(width * 0.7)) : 150;
  const values = series.flatMap((line) => inView(line, last).flatMap((point) => point.slice(1)));
  const placed = values.filter((value) => !log || value > 0);
  const range = zoomedValues(name) ?? rangeOf(placed, log);
  const marks = (log ? logTicks : ticks)(range[0], range[1], isLarge ? 7 : 5);
  const labels = tickLabels(marks);
  const [left, bottom] = [10 + 7 * Math.max(3, ...labels.map((label) => label.length)), height - 20];
  const frame = { X: axisScale(steps, [left + 4, width - 5]), Y: axisScale(range, [bottom, 6], log), bottom, last };
  const [box, pointer] = usePointer(name, frame);
  const levels = marks
    .map(frame.Y.at)
    .map(
      (y, index) =>
        html`<line class="grid" x1=${left} x2=${width} y1=${y} y2=${y}/><text class="y" x=${left - 8} y=${y + 4} text-anchor="end">${labels[index]}</text>`,
    );
  const stepMarks = ticks(steps[0], steps[1], Math.ceil(Math.min(10, width / 70)))
    .filter(Number.isInteger)
    .map((step) => {
      const x = frame.X.at(step);
      return html`<text class="x" x=${x} y=${height - 3} text-anchor=${x > width - 20 ? "end" : "middle"}>${number(step)}</text>`;
    });
  const drawing =
    width > left &&
    html`<g>${levels}${stepMarks}<svg x=${left} width=${width - left} height=${bottom} viewBox="${left} 0 ${width - left} ${bottom}" overflow="hidden">
      ${values.length > 0 && series.map((line) => curve(line, frame))}</svg></g><${CrossHair} ...${frame} />${box && brush(box, bottom)}`;
  const note = values.length
    ? placed.length < values.length && "The log axis leaves out values of 0 or less."
    : "No value at these steps.";
  return html`<figure ref=${figure} class=${classes("chart", isLarge && "large")} data-chart=${name}><div class="title"><h3>${title}</h3>
      <button class="toggle" aria-label="log axis of ${title}" aria-pressed=${log} onClick=${() => remember({ log: toggled(query.getAll("log"), name) })}>log</button></div>
    <${Readout} series=${series} last=${last} />
    <svg tabindex="0" role="img" aria-label="${title} over steps" aria-describedby="chart-help" height=${height} ...${pointer}
      onBlur=${() => cursor.set(null)} onDblClick=${resetZoom} onKeyDown=${(/** @type {KeyboardEvent} */ event) => press(event, last)}>${drawing}</svg>
    <p class="small muted">${note}</p></figure>`;
}
