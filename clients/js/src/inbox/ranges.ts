/** A set of integers as sorted ranges that do not touch. A range includes its start, but not its end. */
export type Ranges = readonly (readonly [start: number, end: number])[];

export function withRange(ranges: Ranges, start: number, end: number): Ranges {
  const before = ranges.filter((range) => range[1] < start);
  const after = ranges.filter((range) => range[0] > end);
  for (const touched of ranges.slice(before.length, ranges.length - after.length)) {
    start = Math.min(start, touched[0]);
    end = Math.max(end, touched[1]);
  }
  return [...before, [start, end], ...after];
}

export function covers(ranges: Ranges, start: number, end: number): boolean {
  return ranges.some((range) => range[0] <= start && end <= range[1]);
}
