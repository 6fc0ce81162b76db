/** Imports a device file after a preview, and lists the devices that failed. */

import { Upload } from 'lucide-react';
import { useEffect, useRef, useState } from 'react';

import { request } from '../../api/client';
import { useAction } from '../../api/hooks';
import type { DeviceImport, JsonObject } from '../../api/types';
import { count, plural, short } from '../../format';
import { usePermissions } from '../../session';
import { Checkbox, Dialog, DialogButton, ErrorMessage, Field } from '../../ui/basics';
import { Table } from '../../ui/table';
import { readDevices } from './import-file';

const BATCH_DEVICES = 200;
const BATCH_BYTES = 200_000;
const PREVIEW_ROWS = 5;
const OUTCOMES = ['created', 'updated', 'skipped', 'failed'];

type Results = DeviceImport['results'];

export const ImportDevices = ({ done }: { done: () => void }) => (
  <DialogButton label={<><Upload /> Import</>}>{(close) => <ImportDialog close={close} done={done} />}</DialogButton>
);

function nextBatch(devices: JsonObject[], from: number): JsonObject[] {
  let size = BATCH_DEVICES;
  while (size > 1 && new Blob([JSON.stringify(devices.slice(from, from + size))]).size > BATCH_BYTES) size >>= 1;
  return devices.slice(from, from + size);
}

function ImportDialog({ close, done }: { close: () => void; done: () => void }) {
  const can = usePermissions();
  const [devices, setDevices] = useState<JsonObject[]>([]);
  const [results, setResults] = useState<Results>([]);
  const running = useRef<AbortController>(null);
  useEffect(() => () => running.current?.abort(), []);
  const read = useAction(async (file: File | undefined) => {
    setDevices([]);
    setResults([]);
    if (file) setDevices(await readDevices(file));
  });
  // After a failed request, it continues with the first device without a result.
  const upload = useAction(async (data: FormData) => {
    running.current = new AbortController();
    for (let all = results; all.length < devices.length; ) {
      const body = { devices: nextBatch(devices, all.length), generate_keys: data.has('keys'), if_exists: data.has('update') ? 'update' : 'skip' };
      all = all.concat((await request<DeviceImport>({ method: 'POST', path: '/api/v1/device-imports', body }, running.current.signal)).body.results);
      setResults(all);
    }
  });
  const failures = results.flatMap(({ error }, index) => (error ? { id: short(devices[index]?.id), detail: error.detail } : []));
  const preview = devices.slice(0, PREVIEW_ROWS).map(({ id, status, tags, desired }) => ({ id: short(id), detail: JSON.stringify({ status, tags, desired }) }));
  const [title, rows] = results.length > 0 ? ['Error', failures.slice(0, 1_000)] : ['Preview', preview];
  const remaining = devices.length - results.length;
  return (
    <Dialog title="Import devices" close={close}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void upload.run(new FormData(event.currentTarget)).then(done);
        }}
      >
        <Field label="File" hint="CSV with columns such as id, tags.site and desired.interval, or JSON Lines">
          <input type="file" disabled={upload.isBusy} onChange={(event) => void read.run(event.target.files?.[0]).then(upload.reset)} />
        </Field>
        <Checkbox name="update">Update devices that exist, instead of skipping them</Checkbox>
        {can('credentials:manage') && <Checkbox name="keys">Generate keys for devices without credentials</Checkbox>}
        <p role="status">{results.length > 0 && OUTCOMES.map((outcome) => `${count(results.filter(({ result }) => result === outcome).length)} ${outcome}`).join(', ')}</p>
        {rows.length > 0 && <Table label={title} isProse rows={rows} id={({ id }) => id} empty="" columns={[{ title: 'Device', cell: ({ id }) => id }, { title, cell: ({ detail }) => detail }]} />}
        <ErrorMessage problem={read.problem ?? upload.problem} />
        <footer>
          <button type="button" onClick={close}>{upload.isBusy ? 'Stop' : 'Close'}</button>
          {remaining > 0 && <button className="main" disabled={upload.isBusy}>Import {plural(remaining, 'device')}</button>}
        </footer>
      </form>
    </Dialog>
  );
}
