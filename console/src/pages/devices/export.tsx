/** Downloads all devices that match the filter. */

import { Download } from 'lucide-react';

import type { Query } from '../../api/client';
import { request } from '../../api/client';
import type { JsonObject, Page } from '../../api/types';
import { download, downloadCsv } from '../../download';
import { DialogButton, Field, FormDialog, formValue } from '../../ui/basics';
import { pick } from '../../ui/device-filter';

const DEVICES_MAX = 200_000;

async function readAll(path: string, query: Query): Promise<JsonObject[]> {
  const devices: JsonObject[] = [];
  let cursor: string | null | undefined;
  do {
    const { body } = await request<Page<JsonObject>>({ path, query: { ...query, limit: 1_000, cursor } });
    devices.push(...body.items);
    if (devices.length > DEVICES_MAX) throw new Error('More than 200,000 devices match. Narrow the filter, or use `holdfast device export`.');
    cursor = body.next;
  } while (cursor);
  return devices;
}

export function ExportDevices({ where, fields }: { where: string; fields: string[] }) {
  const save = async (data: FormData) => {
    if (formValue(data, 'format') === 'jsonl') {
      return download('devices.jsonl', (await readAll('/api/v1/device-exports', { where })).map((device) => `${JSON.stringify(device)}\n`));
    }
    const devices = await readAll('/api/v1/devices', { where, select: fields.join(','), last_seen: true });
    const header = ['id', 'last_seen', ...fields];
    downloadCsv('devices.csv', [header, ...devices.map((device) => header.map((path) => pick(device, path)))]);
  };
  return (
    <DialogButton label={<><Download /> Export</>}>
      {(close) => (
        <FormDialog title={where ? 'Export the matching devices' : 'Export all devices'} submitLabel="Download" close={close} action={save}>
          <Field label="Format" hint="Neither contains credentials.">
            <select name="format">
              <option value="csv">CSV with the columns of the list</option>
              <option value="jsonl">JSON Lines with tags and desired properties, for an import</option>
            </select>
          </Field>
        </FormDialog>
      )}
    </DialogButton>
  );
}
