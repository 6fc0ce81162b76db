/** Configurations: desired properties that apply to every device that matches a filter, now or later. */

import { Plus } from 'lucide-react';
import { useState } from 'react';

import { encodeSegment, request } from '../api/client';
import { countDevices } from '../api/counts';
import { useQuery } from '../api/hooks';
import { parseField, rejectRounded } from '../api/json';
import type { Configuration, DeviceCount, Job, Page } from '../api/types';
import { count, plural, short } from '../format';
import { to } from '../route';
import { usePermissions } from '../session';
import { Action, Dialog, DialogButton, Field, RelativeTime, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { JobProgress } from './jobs';

const PATH = '/api/v1/configurations';
const POLL_MS = 5_000;

export function Configurations() {
  const canWrite = usePermissions()('twins:write');
  const list = useQuery<Page<Configuration>>({ path: PATH }, POLL_MS);
  const jobs = useQuery<Page<Job>>({ path: '/api/v1/jobs', query: { limit: 1_000, partial: true } }, POLL_MS);
  const progress = (configuration: Configuration) => {
    const job = jobs.body?.items.find(({ id }) => id === configuration.job);
    return job ? <a href={to(['jobs', job.id])}><JobProgress job={job} /></a> : '–';
  };
  const actions = (it: Configuration) => (
    <>
      <DialogButton label="Edit">{(close) => <ConfigurationEditor current={it} close={close} done={list.refresh} />}</DialogButton>
      <Action
        confirmText={async () => `The properties of ${it.id} will be withdrawn from ${plural(await countDevices(it.where), 'device')}.`}
        action={() => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(it.id)}` }).then(list.refresh)}
      >
        Delete
      </Action>
    </>
  );
  const tools = canWrite && <DialogButton className="main" label={<><Plus /> New configuration</>}>{(close) => <ConfigurationEditor close={close} done={list.refresh} />}</DialogButton>;
  return (
    <View title="Configurations" tools={tools} apiRequest={{ path: PATH }} command="holdfast configuration list" problem={list.problem}>
      <p className="dim">A configuration sets desired properties on every matching device, including devices that match later. The highest priority wins.</p>
      <Table
        label="Configurations"
        rows={list.body?.items ?? []}
        id={({ id }) => id}
        empty={emptyText(list, 'There are no configurations.')}
        columns={[
          { title: 'Name', cell: ({ id }) => id },
          { title: 'Filter', cell: ({ where }) => <a href={to(['devices'], { where })}><code>{where}</code></a> },
          { title: 'Devices', cell: ({ where }) => <MatchCount where={where} />, isNumeric: true },
          { title: 'Desired properties', cell: ({ desired }) => <code>{short(desired)}</code> },
          { title: 'Priority', cell: ({ priority }) => priority, isNumeric: true },
          { title: 'Initial rollout', cell: progress },
          { title: 'Changed', cell: ({ updated_at }) => <RelativeTime at={updated_at} /> },
          ...(canWrite ? [{ title: 'Actions', cell: actions }] : []),
        ]}
      />
    </View>
  );
}

function MatchCount({ where }: { where: string }) {
  const { body } = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { where, count: true } });
  return body ? count(body.count) : '–';
}

function ConfigurationEditor({ current, close, done }: { current?: Configuration; close: () => void; done: () => void }) {
  const [original] = useState(current);
  const [form, setForm] = useState({ id: original?.id ?? '', where: original?.where ?? '', desired: JSON.stringify(original?.desired ?? {}, null, 2), priority: String(original?.priority ?? 0) });
  const bind = (name: keyof typeof form) => ({ value: form[name], spellCheck: false, onChange: (event: { target: { value: string } }) => setForm({ ...form, [name]: event.target.value }) });
  const [id, where] = [form.id.trim(), form.where.trim()];
  const desired = () => parseField('Desired properties', form.desired);
  const review = async () => {
    if (!id || !where) throw new Error('Enter a name and a device filter.');
    rejectRounded(desired());
    return `${short(desired())} will apply at once to ${plural(await countDevices(where), 'device')}.`;
  };
  const save = async () => {
    const stored = (await request<Page<Configuration>>({ path: PATH })).body.items.find((it) => it.id === id);
    if (stored?.updated_at !== original?.updated_at) throw new Error(original ? `${id} was changed or deleted while you were editing.` : `A configuration named ${id} already exists.`);
    await request({ method: 'PUT', path: `${PATH}/${encodeSegment(id)}`, body: { where, desired: desired(), priority: Number(form.priority) } });
    done();
    close();
  };
  return (
    <Dialog title={original ? `Edit ${id}` : 'New configuration'} close={close}>
      {!original && <Field label="Name"><input {...bind('id')} /></Field>}
      <Field label="Device filter" hint="An expression. TRUE selects all devices."><input {...bind('where')} placeholder="tags.site = 'north'" /></Field>
      <Field label="Desired properties"><textarea rows={6} {...bind('desired')} /></Field>
      <Field label="Priority"><input type="number" {...bind('priority')} /></Field>
      <footer>
        <button type="button" onClick={close}>Cancel</button>
        <Action className="main" confirmText={review} action={save}>Apply</Action>
      </footer>
    </Dialog>
  );
}
