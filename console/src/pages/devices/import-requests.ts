/** Has the node read a device file, and imports its devices in batches. */

import { request } from '../../api/client';
import type { DeviceFile, DeviceImport } from '../../api/types';

const FILE_BYTES_MAX = 32 << 20;
const BATCH_DEVICES = 200;
const BATCH_BYTES = 200_000;

export interface FileOptions {
  column_types: string;
  ignore_unknown_columns: boolean;
}

export interface ImportOptions {
  if_exists: 'skip' | 'update';
  generate_keys: boolean;
  dry_run: boolean;
}

type Line = DeviceFile['items'][number];

export interface LineResult {
  line: Line;
  result: string;
  error?: string | null;
  warning?: string | null;
}

const isModule = ({ id }: Line) => id.includes('/');

/** Returns all lines, with the modules last, because they need their devices. */
export async function readDeviceFile(file: Blob, options: FileOptions, signal: AbortSignal): Promise<DeviceFile> {
  if (file.size > FILE_BYTES_MAX) throw new Error('The file is larger than 32 MiB. Use `holdfast device import`.');
  const read = async (offset?: number) =>
    (await request<DeviceFile>({ method: 'POST', path: '/api/v1/device-files', query: { ...options, offset }, body: file, headers: { 'Content-Type': 'application/octet-stream' } }, signal)).body;
  let page = await read();
  let { items } = page;
  while (page.next) {
    page = await read(page.next);
    items = items.concat(page.items);
  }
  return { ...page, items: items.filter((line) => !isModule(line)).concat(items.filter(isModule)) };
}

/** Imports the next lines that have no result yet, and returns their results. */
export async function importBatch(lines: Line[], done: LineResult[], options: ImportOptions, signal: AbortSignal): Promise<LineResult[]> {
  let batch = lines.slice(done.length, done.length + BATCH_DEVICES);
  while (batch.length > 1 && new Blob([JSON.stringify(batch)]).size > BATCH_BYTES) batch = batch.slice(0, batch.length >> 1);
  const devices = batch.flatMap(({ device }) => device ?? []);
  const body = { ...options, devices, earlier: options.dry_run ? earlier(done, batch) : undefined };
  const results = devices.length > 0 ? (await request<DeviceImport>({ method: 'POST', path: '/api/v1/device-imports', body }, signal)).body.results : [];
  return batch.map((line) => {
    const outcome = line.device ? results.shift() : undefined;
    return { line, result: outcome?.result ?? 'failed', error: outcome?.error?.detail ?? line.error, warning: outcome?.warning };
  });
}

/** What the previous batches of a dry run would have created. */
function earlier(done: LineResult[], batch: Line[]) {
  const owners = new Set(batch.filter(isModule).map(({ id }) => id.split('/')[0]));
  const created = done.filter(({ line, result }) => result === 'created' && !isModule(line)).map(({ line }) => line.id);
  return { created: created.length, devices: created.filter((id) => owners.has(id)) };
}
