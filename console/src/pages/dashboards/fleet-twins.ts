/** Selects the devices of a dashboard, and finds the twin paths by which they can be grouped, filtered and placed. */

import { useQuery } from '../../api/hooks';
import { sqlName, sqlString } from '../../api/sql-text';
import type { JsonObject, Page } from '../../api/types';
import { leaves, pick } from '../../ui/device-filter';
import { isLatitude, isLongitude } from '../sql/result';

/** Represents the devices that have no model. */
export const NO_MODEL = 'none';
export const ANY_MODEL = '';
/** As many as there are colours. */
export const GROUPS_MAX = 8;
const SAMPLE = 100;

/** Valid as a device expression and in SQL. */
export const modelCondition = (model: string) => (model === ANY_MODEL ? 'TRUE' : model === NO_MODEL ? 'model IS NULL' : `model = ${sqlString(model)}`);

export const isCoordinate = (path: string) => isLatitude(path) || isLongitude(path);

/** A twin path as text, on `devices d`. */
export function twinValue(path: string): string {
  const [section = '', ...keys] = path.match(/"(?:[^"]|"")*"|[^."]+/g) ?? [];
  const escaped = keys.map((key) => (key.startsWith('"') ? JSON.stringify(key.slice(1, -1).replaceAll('""', '"')) : key));
  return `json_get(d.${sqlName(section)}, ${sqlString(escaped.join('.'))})`;
}

/** The tags and reported properties of the first devices of a model. */
export function useTwinPaths(model: string) {
  const { body, problem, isLoading } = useQuery<Page<JsonObject>>({ path: '/api/v1/devices', query: { where: modelCondition(model), select: 'tags,reported', limit: SAMPLE } });
  const twins = body?.items ?? [];
  const paths = [...new Set(['tags', 'reported'].flatMap((section) => twins.flatMap((twin) => leaves(twin[section] ?? {}, section))))];
  const distinct = (path: string) => new Set(twins.map((twin) => pick(twin, path)).filter((value) => typeof value === 'string')).size;
  const tags = paths.filter((path) => path.startsWith('tags.') && !isCoordinate(path));
  return { paths, tags, defaultGrouping: tags.find((path) => distinct(path) > 1 && distinct(path) < GROUPS_MAX), problem, isLoading };
}
