// Arithmetic of charts: axes, ticks and smoothing.

/** @param {number[]} values */
export const extent = (values) =>
  values.reduce(([low, high], value) => [Math.min(low, value), Math.max(high, value)], [Infinity, -Infinity]);

/**
 * Returns at most `count` + 1 round numbers.
 * @param {number} low
 * @param {number} high
 * @param {number} count
 */
export function ticks(low, high, count) {
  const raw = (high - low) / count || 1,
    power = 10 ** Math.floor(Math.log10(raw)),
    step = ([1, 2, 5].find((m) => m * power >= raw) ?? 10) * power;
  const first = Math.ceil(low / step - 1e-9);
  return Array.from({ length: count + 1 }, (_, i) => Number(((first + i) * step).toPrecision(12))).filter(
    (tick) => tick <= high + step * 1e-9,
  );
}

/**
 * @param {number} low
 * @param {number} high
 * @param {number} count
 */
export function logTicks(low, high, count) {
  if (high / low < 8) return ticks(low, high, count);
  const first = Math.floor(Math.log10(low)),
    decades = Math.log10(high) - Math.log10(low),
    stride = Math.ceil(decades / count);
  const powers = Array.from({ length: decades + 2 }, (_, i) => first + i).filter((power) => power % stride === 0);
  const factors = [
    [1, 2, 5],
    [1, 3],
  ].find((some) => some.length * decades <= count + 1) ?? [1];
  return powers
    .flatMap((power) => factors.map((factor) => Number(`${factor}e${power}`)))
    .filter((tick) => low <= tick && tick <= high);
}

/** @param {number[]} values */
export function tickLabels(values) {
  const isExtreme = values.some((value) => value && (Math.abs(value) < 1e-3 || Math.abs(value) >= 1e6));
  return values.map((value) =>
    isExtreme && value ? value.toExponential() : value.toLocaleString("en", { maximumSignificantDigits: 12 }),
  );
}

/**
 * Maps values to pixels with `at`, and back with `value`.
 * @param {number[]} range
 * @param {number[]} pixels
 */
export function axisScale(range, [from, to], isLog = false) {
  const [forth, back] = isLog ? [Math.log, Math.exp] : [Number, Number],
    [low, high] = range.map((end) => forth(end)),
    span = high - low || 1;
  return {
    at: (/** @type {number} */ value) => from + ((forth(value) - low) / span) * (to - from),
    value: (/** @type {number} */ pixel) => back(low + ((pixel - from) / (to - from)) * span),
  };
}

/**
 * Returns a range with all values and a margin.
 * @param {number[]} values
 * @returns {number[]}
 */
export function rangeOf(values, isLog = false) {
  if (!values.length) return [isLog ? 0.1 : 0, 1];
  if (isLog) return rangeOf(values.map(Math.log)).map(Math.exp);
  const [low, high] = extent(values),
    isFlat = high - low <= Math.abs(high) * 1e-9;
  const space = isFlat ? Math.abs(high) * 0.1 || 0.1 : (high - low) * 0.05;
  return [low - space, high + space];
}

/**
 * Returns the value of a curve at a step between its ends.
 * @param {Point[]} points
 * @param {number} step
 */
function valueAt(points, step) {
  const next = points.findIndex((point) => point[0] >= step),
    [to, after] = points[next];
  if (to === step) return after;
  const [from, before] = points[next - 1];
  return before + ((after - before) * (step - from)) / (to - from);
}
/**
 * Returns the mean of the curves of some seeds, with one sample standard deviation below and above it.
 * It covers only the steps that all of them span, because it would jump where a seed ends.
 * @param {(Point[] | undefined)[]} all
 * @returns {Point[] | undefined}
 */
export function meanCurve(all) {
  const curves = all.flatMap((points) => (points?.length ? [points] : [])).sort((a, b) => lastStep(a) - lastStep(b));
  if (curves.length < 2) return curves[0];
  return curves[0]
    .filter(([step]) => curves.every((points) => points[0][0] <= step))
    .map(([step]) => {
      const values = curves.map((points) => valueAt(points, step)),
        mean = values.reduce((a, b) => a + b) / values.length;
      const deviation = Math.hypot(...values.map((value) => value - mean)) / Math.sqrt(values.length - 1);
      return [step, mean, mean - deviation, mean + deviation];
    });
}

/**
 * Replaces each value by the median of equally many neighbours on both sides, at most `reach`.
 * Unlike a mean, it gives only measured values, and leaves a curve that only falls or rises as it is.
 * @param {Point[]} points
 * @param {number} reach
 */
export function smooth(points, reach) {
  return points.map(([step], i) => {
    const side = Math.min(reach, i, points.length - 1 - i);
    return [
      step,
      points
        .slice(i - side, i + side + 1)
        .map((point) => point[1])
        .sort((a, b) => a - b)[side],
    ];
  });
}

/** @param {Point[]} points */
export const lastStep = (points) => points.at(-1)?.[0] ?? 0;

/** @param {number[] | undefined} pixel */
export const isPlaced = (pixel) => pixel?.every(Number.isFinite);

/**
 * Returns an SVG path. A pixel that an axis cannot show interrupts it.
 * @param {number[][]} pixels
 */
export const path = (pixels) =>
  pixels
    .map((it, i) =>
      isPlaced(it) ? `${isPlaced(pixels[i - 1]) ? "L" : "M"}${it[0].toFixed(1)} ${it[1].toFixed(1)}` : "",
    )
    .join("");
