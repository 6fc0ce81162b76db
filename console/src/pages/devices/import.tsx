/** Imports a device file after a preview or a dry run, and lists the lines that failed. */

import { Upload } from 'lucide-react';
import { useEffect, useRef, useState } from 'react';

import { useAction } from '../../api/hooks';
import type { DeviceFile } from '../../api/types';
import { count, plural } from '../../format';
import { usePermissions } from '../../session';
import { Checkbox, Dialog, DialogButton, ErrorMessage, Field, formValue } from '../../ui/basics';
import { Table } from '../../ui/table';
import type { LineResult } from './import-requests';
import { importBatch, readDeviceFile } from './import-requests';
import { mixedTypeWarnings } from './tag-types';

const READ_DELAY_MS = 300;
const PREVIEW_ROWS = 5;
const LISTED_FAILURES_MAX = 1_000;
const OUTCOMES = ['created', 'updated', 'skipped', 'failed'];
const NO_RESULTS = { isDryRun: false, results: [] as LineResult[] };

export const ImportDevices = ({ done }: { done: () => void }) => (
  <DialogButton label={<><Upload /> Import</>}>{(close) => <ImportDialog close={close} done={done} />}</DialogButton>
);

function ImportDialog({ close, done }: { close: () => void; done: () => void }) {
  const can = usePermissions();
  const form = useRef<HTMLFormElement>(null);
  const [file, setFile] = useState<DeviceFile>();
  const [{ isDryRun, results }, setProgress] = useState(NO_RESULTS);
  const running = useRef<AbortController>(null);
  useEffect(() => () => running.current?.abort(), []);
  const start = () => {
    running.current?.abort();
    running.current = new AbortController();
    return { signal: running.current.signal, data: new FormData(form.current ?? undefined) };
  };
  const lines = file?.items ?? [];
  const imported = isDryRun ? [] : results;
  // After a failed request, an import continues with the first line without a result.
  const upload = useAction(async (dry_run: boolean) => {
    const { signal, data } = start();
    const options = { dry_run, generate_keys: data.has('keys'), if_exists: data.has('update') ? ('update' as const) : ('skip' as const) };
    for (let all = dry_run ? [] : imported; all.length < lines.length; ) {
      all = all.concat(await importBatch(lines, all, options, signal));
      setProgress({ isDryRun: dry_run, results: all });
    }
  });
  const read = useAction(async () => {
    const { signal, data } = start();
    const chosen = data.get('file');
    setFile(undefined);
    setProgress(NO_RESULTS);
    upload.reset();
    if (!(chosen instanceof File) || !chosen.name) return;
    // Typing column types must not upload the file for each key.
    await new Promise((resolve) => setTimeout(resolve, READ_DELAY_MS));
    try {
      const parsed = await readDeviceFile(chosen, { column_types: formValue(data, 'types'), ignore_unknown_columns: data.has('ignore') }, signal);
      setFile(parsed);
      // Not awaited, because the end of this read would clear the error of a later one.
      void mixedTypeWarnings(parsed.columns).then((mixed) => setFile((current) => (current === parsed ? { ...parsed, warnings: [...parsed.warnings, ...mixed] } : current)));
    } catch (error) {
      // A later read has replaced this one.
      if (!signal.aborted) throw error;
    }
  });
  const failures = results.length > 0 ? results.flatMap(({ line, error }) => (error ? { ...line, detail: error } : [])) : lines.flatMap((line) => (line.error ? { ...line, detail: line.error } : []));
  const preview = lines.slice(0, results.length > 0 ? 0 : PREVIEW_ROWS).flatMap(({ device, ...line }) => (device ? { ...line, detail: JSON.stringify({ status: device.status, tags: device.tags, desired: device.desired }) } : []));
  const warnings = new Set([...(file?.warnings ?? []), ...results.flatMap(({ warning }) => warning ?? [])]);
  const summary = OUTCOMES.map((outcome) => `${count(results.filter(({ result }) => result === outcome).length)} ${outcome}`).join(', ');
  const remaining = lines.length - imported.length;
  return (
    <Dialog title="Import devices" close={close}>
      <form
        ref={form}
        onSubmit={(event) => {
          event.preventDefault();
          void upload.run(false).then(done);
        }}
      >
        <fieldset disabled={upload.isBusy} onChange={() => void read.run()}>
          <Field label="File" hint="CSV with columns such as id, tags.site and desired.interval, JSON Lines, or devices.txt of Azure IoT Hub">
            <input type="file" name="file" />
          </Field>
          <Field label="Column types" hint="Optional, such as desired.firmware=text, tags.floor=number">
            <input name="types" />
          </Field>
          <Checkbox name="ignore">Ignore unknown columns</Checkbox>
        </fieldset>
        <Checkbox name="update">Update devices that exist, instead of skipping them</Checkbox>
        {can('credentials:manage') && <Checkbox name="keys">Generate keys for devices without credentials</Checkbox>}
        {warnings.size > 0 && <ul aria-label="Warnings">{[...warnings].map((warning) => <li key={warning}>{warning}</li>)}</ul>}
        <p role="status">{results.length > 0 && (isDryRun ? `Dry run, nothing was changed: ${summary}` : summary)}</p>
        <LineTable title="Preview" rows={preview} />
        <LineTable title="Error" rows={failures.slice(0, LISTED_FAILURES_MAX)} />
        <ErrorMessage problem={read.problem ?? upload.problem} />
        <footer>
          <button type="button" onClick={close}>{upload.isBusy ? 'Stop' : 'Close'}</button>
          {remaining > 0 && imported.length === 0 && <button type="button" disabled={upload.isBusy} onClick={() => void upload.run(true)}>Dry run</button>}
          {remaining > 0 && <button className="main" disabled={upload.isBusy}>Import {plural(remaining, 'device')}</button>}
        </footer>
      </form>
    </Dialog>
  );
}

const LineTable = ({ title, rows }: { title: string; rows: { line: number; id: string; detail: string }[] }) =>
  rows.length > 0 && (
    <Table label={title} isProse rows={rows} id={({ line }) => String(line)} empty="" columns={[{ title: 'Line', cell: ({ line }) => line }, { title: 'Device', cell: ({ id }) => id }, { title, cell: ({ detail }) => detail }]} />
  );
