/** Downloads all devices that match the filter. */

import { Download } from 'lucide-react';

import { request } from '../../api/client';
import type { JsonObject, Page } from '../../api/types';
import { download, downloadResponse } from '../../download';
import { DialogButton, Field, FormDialog, formValue } from '../../ui/basics';

const DEVICES_MAX = 200_000;
const TIMEOUT_MS = 60_000;

async function readAll(where: string): Promise<JsonObject[]> {
  const devices: JsonObject[] = [];
  let cursor: string | null | undefined;
  do {
    const { body } = await request<Page<JsonObject>>({ path: '/api/v1/device-exports', query: { where, complete: true, limit: 1_000, cursor } });
    devices.push(...body.items);
    if (devices.length > DEVICES_MAX) throw new Error('More than 200,000 devices match. Narrow the filter, or use `holdfast device export`.');
    cursor = body.next;
  } while (cursor);
  return devices;
}

export function ExportDevices({ where, fields }: { where: string; fields: string[] }) {
  const save = async (data: FormData) => {
    if (formValue(data, 'format') === 'jsonl') {
      return download('devices.jsonl', (await readAll(where)).map((device) => `${JSON.stringify(device)}\n`));
    }
    await downloadResponse('devices.csv', { path: '/api/v1/device-files', query: { where, select: fields.join(','), timeout_ms: TIMEOUT_MS } });
  };
  return (
    <DialogButton label={<><Download /> Export</>}>
      {(close) => (
        <FormDialog title={where ? 'Export the matching devices' : 'Export all devices'} submitLabel="Download" close={close} action={save}>
          <Field label="Format" hint="Neither contains keys or certificates; `holdfast device export --credentials` does.">
            <select name="format">
              <option value="csv">CSV with the columns of the list</option>
              <option value="jsonl">JSON Lines with modules, tags and desired properties, for an import</option>
            </select>
          </Field>
        </FormDialog>
      )}
    </DialogButton>
  );
}
