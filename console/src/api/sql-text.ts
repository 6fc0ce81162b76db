/** Quoting for generated SQL, and the time macros, which are those of Grafana. */

import type { TimeRange } from '../time-range';
import { bounds, durationOf, timeZone } from '../time-range';

const POINTS_MAX = 200;
const STEPS_SECS = [1, 5, 10, 30, 60, 300, 600, 1_800, 3_600, 10_800, 21_600, 43_200, 86_400];

export const sqlString = (text: string) => `'${text.replaceAll("'", "''")}'`;

export const sqlName = (name: string) => `"${name.replaceAll('"', '""')}"`;

/** The width of a time bucket. */
function stepSecs(range: TimeRange): number {
  const least = durationOf(range) / 1000 / POINTS_MAX;
  return STEPS_SECS.find((step) => step >= least) ?? Math.ceil(least / 86_400) * 86_400;
}

/** Quoted text and comments match first, so that macros in them stay unchanged. */
const MACRO = /'[^']*'|"[^"]*"|--.*|\$__(\w+)(?:\(((?:[^()]|\([^()]*\))*)\))?/g;

export function expandMacros(query: string, range: TimeRange): string {
  const [from = '', to = ''] = bounds(range).map((time) => sqlString(new Date(time).toISOString()));
  return query.replace(MACRO, (match, name: string | undefined, list: string | undefined) => {
    if (name === undefined) return match;
    if (name === 'timeFilter' && list) return `${list} BETWEEN ${from} AND ${to}`;
    if (name === 'timeFrom' || name === 'timeTo') return name === 'timeFrom' ? from : to;
    const [, column, width] = /^(.+),\s*'?(\$__interval|\d+[smhd])'?\s*$/s.exec(list ?? '') ?? [];
    if (name !== 'timeGroup' || !column || !width) return match;
    const secs = width === '$__interval' ? stepSecs(range) : durationOf({ from: `-${width}`, to: '' }) / 1000;
    return secs % 86_400 === 0 ? `time_bucket('${secs / 86_400} days', ${column}, ${sqlString(timeZone())})` : `date_bin('${secs} seconds', ${column})`;
  });
}

/** The server would report a remaining macro as a syntax error. */
export function requireExpanded(query: string): string {
  const [macro] = [...query.matchAll(MACRO)].find(([, name]) => name) ?? [];
  if (macro) throw new Error(`The macro ${macro} is not supported. Use $__timeFilter(column), $__timeGroup(column, $__interval), $__timeFrom() or $__timeTo().`);
  return query;
}
