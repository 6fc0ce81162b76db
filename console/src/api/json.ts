/** JSON without rounding: in user documents, a number that JavaScript would rewrite keeps its source text. */

import type { Json, JsonObject, RawNumber } from './types';

declare global {
  interface JSON {
    /** `JSON.stringify` writes the result as `text`. */
    rawJSON(text: string): RawNumber;
    isRawJSON(value: unknown): value is RawNumber;
  }
}

/** Members of API responses that hold documents written by users or devices. */
const DOCUMENTS = new Set(['tags', 'desired', 'reported', 'body', 'decoded', 'payload', 'do', 'values', 'event', 'groups', 'before', 'after', 'then', 'let']);

export const isObject = (value: unknown): value is JsonObject =>
  typeof value === 'object' && value !== null && !Array.isArray(value) && !JSON.isRawJSON(value);

export const isNumber = (value: unknown) => typeof value === 'number' || JSON.isRawJSON(value);

function keepSource(_: string, value: unknown, context?: { source?: string }): unknown {
  const source = context?.source;
  return typeof value === 'number' && source !== undefined && source !== String(value) ? JSON.rawJSON(source) : value;
}

/** Every number is serialized again exactly as it was written. Throws on invalid JSON. */
export const parseDocument = (text: string) => JSON.parse(text, keepSource) as Json;

/** Counts, rates and other fields of the API itself are plain numbers. */
export const parseResponse = (text: string): unknown => plainOutsideDocuments(parseDocument(text));

function plainOutsideDocuments(value: Json): Json {
  if (JSON.isRawJSON(value)) return Number(value.rawJSON);
  if (Array.isArray(value)) return value.map(plainOutsideDocuments);
  if (!isObject(value)) return value;
  return Object.fromEntries(Object.entries(value).map(([name, inner]) => [name, DOCUMENTS.has(name) ? inner : plainOutsideDocuments(inner)]));
}

/** Input that is not JSON is a string. */
export function parseOrText(text: string): Json {
  try {
    return parseDocument(text);
  } catch {
    return text;
  }
}

/** Throws an error that names the form field. */
export function parseField(field: string, text: string): Json {
  try {
    return parseDocument(text);
  } catch (error) {
    throw new Error(`${field} is not valid JSON: ${error instanceof Error ? error.message : ''}`, { cause: error });
  }
}

/** Significant digits and exponent, so that `1.50` and `15e-1` are equal. */
function canonical(number: string): string {
  const [, sign = '', whole = '', fraction = '', exponent = '0'] = /^(-?)(\d+)(?:\.(\d+))?(?:e(.+))?$/i.exec(number) ?? [];
  const digits = (whole + fraction).replace(/^0+/, '');
  const significant = digits.replace(/0+$/, '');
  return significant ? `${sign}${significant}e${Number(exponent) - fraction.length + digits.length - significant.length}` : '0';
}

/** Numbers are compared by their exact value. */
export function isEqual(a: Json | undefined, b: Json | undefined): boolean {
  if (isNumber(a) && isNumber(b)) return canonical(JSON.stringify(a)) === canonical(JSON.stringify(b));
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((inner, at) => isEqual(inner, b[at]));
  if (!isObject(a) || !isObject(b)) return a === b;
  return Object.keys({ ...a, ...b }).every((name) => isEqual(a[name], b[name]));
}

/** The server rejects numbers beyond 64 bits in jobs and rules, unlike in twins. Throws if `value` has one. */
export function rejectRounded(value: unknown): void {
  if (!JSON.isRawJSON(value)) {
    if (typeof value === 'object' && value !== null) Object.values(value).forEach(rejectRounded);
    return;
  }
  const text = value.rawJSON;
  const isExact = /^-?\d+$/.test(text)
    ? BigInt(text) >= -(2n ** 63n) && BigInt(text) < 2n ** 64n
    : Number.isFinite(Number(text)) && canonical(text) === canonical(String(Number(text)));
  if (!isExact) throw new Error(`${text} does not fit into 64 bits and would be rounded. Put it in quotes.`);
}
