/** Saves generated files. */

import Papa from 'papaparse';

import type { Json } from './api/types';

export function download(name: string, parts: string[]): void {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Text that a spreadsheet would run as a formula gets a leading apostrophe. Numbers keep all digits. */
function cell(value: Json | undefined): string {
  if (typeof value === 'string') return /^(\s*[=+\-@]|[\t\r])/.test(value) ? `'${value}` : value;
  return value === null || value === undefined ? '' : JSON.stringify(value);
}

/** Excel needs the byte order mark to detect UTF-8. */
export const downloadCsv = (name: string, rows: (Json | undefined)[][]) => download(name, ['\uFEFF', Papa.unparse(rows.map((row) => row.map(cell))), '\r\n']);
