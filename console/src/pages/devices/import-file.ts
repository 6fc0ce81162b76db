/** Reads a device file: JSON Lines, or the unambiguous part of the CSV that `holdfast device import` reads. */

import Papa from 'papaparse';

import { isObject, parseField, parseOrText } from '../../api/json';
import type { Json, JsonObject } from '../../api/types';

const BYTES_MAX = 32 << 20;
const ID = /^(id|device|device_?id)$/;
const FIELD = /^(status|gateway|credentials|(primary|secondary)_(key|thumbprint))$/;
const READ_ONLY = /^(connected|enrolled|model|last_seen|reported\..*)$/;
const PROPERTY = /^(tags|desired)(\.([^."]+|"[^."]+"))+$/;
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?$/;
const BOOLEAN = /^(true|false)$/i;
const JSON_VALUE = /^[[{"]/;
const REJECTED: [RegExp, string][] = [
  [/^-?\d[.,]\d+E\+\d+$/i, 'was rounded by a spreadsheet. Format the column as text'],
  [/^#(N\/A|NV|[A-Z/0]+[!?])$/, 'is a formula error'],
  [/^(-?[\d.]+,[\d.,]+|WAHR|FALSCH|VRAI|FAUX|VERDADERO|FALSO)$/, 'depends on the locale. Use a decimal point, true or false, or `holdfast device import`'],
];

export async function readDevices(file: Blob): Promise<JsonObject[]> {
  if (file.size > BYTES_MAX) throw new Error('The file is larger than 32 MiB. Use `holdfast device import`.');
  const text = decode(new Uint8Array(await file.arrayBuffer())).replace(/\r\n?/g, '\n');
  const devices = /^\s*[[{]/.test(text) ? readJsonLines(text) : readCsv(text);
  const ids = new Set<Json | undefined>();
  for (const { id } of devices) {
    if (ids.has(id)) throw new Error(`The device ${JSON.stringify(id)} is listed twice.`);
    ids.add(id);
  }
  if (ids.size === 0) throw new Error('The file lists no devices.');
  return devices;
}

function decode(bytes: Uint8Array): string {
  const encoding = { '255,254': 'utf-16le', '254,255': 'utf-16be' }[bytes.slice(0, 2).join()] ?? 'utf-8';
  const text = new TextDecoder(encoding).decode(bytes);
  if (text.includes('\0') || text.includes('\uFFFD')) throw new Error('The file is not UTF-8 or UTF-16 text. Save it as "CSV UTF-8".');
  return text;
}

const readJsonLines = (text: string): JsonObject[] =>
  text.split('\n').flatMap((line, index) => {
    if (line.trim() === '') return [];
    const device = parseField(`Line ${index + 1}`, line);
    if (!isObject(device) || typeof device.id !== 'string') throw new Error(`Line ${index + 1} must be one object with an id.`);
    return [device];
  });

function columnName(title: string): string {
  const name = title.replace(/^[^.]*/, (root) => root.toLowerCase().replaceAll(' ', '_'));
  if (ID.test(name)) return 'id';
  if (name === '' || [FIELD, READ_ONLY, PROPERTY].some((pattern) => pattern.test(name))) return name;
  throw new Error(`The column "${title.slice(0, 60)}" is unknown. The first row must name columns such as id, status, tags.site and desired.interval.`);
}

function readCsv(text: string): JsonObject[] {
  const body = text.replace(/^"?sep=."?\n/, '').replace(/^\n+/, '');
  const { data, errors } = Papa.parse<string[]>(body, { delimiter: /^[^\n]*?([,;\t|])/.exec(body)?.[1] ?? ',', transform: (cell) => cell.trim().replace(/^\u2212(?=[\d.,]+$)/, '-') });
  if (errors[0]) throw new Error(`Row ${(errors[0].row ?? 0) + 1}: ${errors[0].message}.`);
  const [titles = [], ...rows] = data;
  const names = titles.map(columnName);
  if (!names.includes('id')) throw new Error('The first row has no column named id.');
  const repeated = names.find((name, at) => name && names.some((other, index) => index !== at && `${other}.`.startsWith(`${name}.`)));
  if (repeated) throw new Error(`The column ${repeated} appears twice.`);
  const isTyped = (cell = '') => cell === '' || BOOLEAN.test(cell) || JSON_VALUE.test(cell) || (NUMBER.test(cell) && !/\.\d+0$/.test(cell));
  const isText = names.map((name, column) => name.startsWith('tags.') && !rows.every((row) => isTyped(row[column])));
  return rows.flatMap((row, index) => {
    if (row.every((cell) => cell === '')) return [];
    const invalid = (reason: string) => new Error(`Row ${index + 2}: ${reason}.`);
    const device = emptyObject();
    row.forEach((cell, column) => {
      const name = names[column];
      if (cell === '' || READ_ONLY.test(name ?? '')) return;
      if (!name) throw invalid(`"${cell}" is in a column without a name`);
      const reason = REJECTED.find(([pattern]) => pattern.test(cell))?.[1];
      if (reason) throw invalid(`"${cell}" ${reason}`);
      assign(device, name.replaceAll('"', '').split('.'), PROPERTY.test(name) ? propertyValue(cell, isText[column]) : name === 'status' ? cell.toLowerCase() : cell);
    });
    if (typeof device.id !== 'string') throw invalid('the id is missing');
    if (/^(total|sum)$/i.test(device.id) || titles.includes(device.id)) throw invalid('remove this total or header');
    if (row.length < names.length) throw invalid(`it has ${row.length} of ${names.length} cells`);
    return [device];
  });
}

function propertyValue(cell: string, isText = false): Json {
  if (JSON_VALUE.test(cell) || (!isText && NUMBER.test(cell))) return parseOrText(cell);
  // An export protects formulas with an apostrophe.
  return !isText && BOOLEAN.test(cell) ? cell.toLowerCase() === 'true' : cell.replace(/^'(?=[=+\-@])/, '');
}

/** Without a prototype, because a column can have any name. */
const emptyObject = () => Object.create(null) as JsonObject;

function assign(target: JsonObject, [name = '', ...rest]: string[], value: Json): void {
  if (rest.length === 0) target[name] = value;
  else assign((target[name] ??= emptyObject()) as JsonObject, rest, value);
}
