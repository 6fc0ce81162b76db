/** The form that starts a load test on this cluster. */

import { request } from '../../api/client';
import type { DrillRun } from '../../api/types';
import { to } from '../../route';
import { DialogButton, Field, FormDialog, formValue } from '../../ui/basics';

const FIELDS = [
  { name: 'devices', label: 'Devices', min: 1, max: 5_000, defaultValue: 200 },
  { name: 'rate', label: 'Messages per second', min: 1, max: 20_000, defaultValue: 1_000 },
  { name: 'duration_secs', label: 'Duration in seconds', min: 5, max: 600, defaultValue: 60 },
];

async function start(data: FormData): Promise<void> {
  const body = Object.fromEntries(FIELDS.map(({ name }) => [name, Number(formValue(data, name))]));
  const { body: run } = await request<DrillRun>({ method: 'POST', path: '/api/v1/chaos/load-tests', body });
  location.assign(to(['drills', String(run.id)]));
}

export const NewLoadTest = () => (
  <DialogButton label="New load test">
    {(close) => (
      <FormDialog title="New load test" submitLabel="Start" close={close} action={start}>
        <p>Simulated devices named <code>load-test-…</code> send to a temporary tenant of this cluster, which is deleted afterwards with their messages.</p>
        {FIELDS.map(({ label, ...input }) => (
          <Field key={label} label={label}>
            <input type="number" required {...input} />
          </Field>
        ))}
      </FormDialog>
    )}
  </DialogButton>
);
