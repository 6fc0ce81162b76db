/** Firmware: images, the versions that devices report, and rollouts. */

import { Upload } from 'lucide-react';

import { encodeSegment, request, requestWithoutTimeout } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Artifact, DeviceCount, Job, Page } from '../api/types';
import { bytes, count, short } from '../format';
import { to } from '../route';
import { usePermissions } from '../session';
import { Action, Badge, DialogButton, Field, FormDialog, formValue, Panel, RelativeTime, View } from '../ui/basics';
import { literal } from '../ui/device-filter';
import { emptyText, Table } from '../ui/table';
import { JOB_COLUMNS } from './jobs';

const PATH = '/api/v1/artifacts';
const VERSION = 'reported.firmware.version';
const POLL_MS = 5_000;

async function upload(data: FormData): Promise<void> {
  const file = data.get('file') as File;
  const query = { name: formValue(data, 'name') || file.name, sha256: formValue(data, 'sha256') };
  await requestWithoutTimeout({ method: 'POST', path: PATH, query, body: file, headers: { 'Content-Type': 'application/octet-stream' } });
}

export function Firmware() {
  const canWrite = usePermissions()('twins:write');
  const images = useQuery<Page<Artifact>>({ path: PATH }, POLL_MS);
  const jobs = useQuery<Page<Job>>({ path: '/api/v1/jobs', query: { limit: 1_000, partial: true } }, POLL_MS);
  const versions = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { by: [VERSION] } }, 3 * POLL_MS);
  const actions = ({ artifact, name }: Artifact) => (
    <>
      <a className="button" href={to(['jobs', 'new'], { artifact })}>Roll out</a>{' '}
      <Action confirmText={`Devices can no longer download ${name}.`} action={() => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(artifact)}` }).then(images.refresh)}>Delete</Action>
    </>
  );
  const tools = canWrite && (
    <DialogButton className="main" label={<><Upload /> Upload image</>}>
      {(close) => (
        <FormDialog title="Upload image" submitLabel="Upload" close={close} action={(data) => upload(data).then(images.refresh)}>
          <Field label="File"><input name="file" type="file" required /></Field>
          <Field label="Name" hint="Optional"><input name="name" /></Field>
          <Field label="SHA-256" hint="Optional. The upload is discarded if it differs."><input name="sha256" /></Field>
        </FormDialog>
      )}
    </DialogButton>
  );
  return (
    <View title="Firmware" tools={tools} apiRequest={{ path: PATH }} command="holdfast artifact list" problem={images.problem ?? jobs.problem ?? versions.problem}>
      <Panel title="Rollouts">
        <Table label="Firmware jobs" rows={jobs.body?.items.filter((job) => 'firmware' in job.do) ?? []} id={({ id }) => id} columns={JOB_COLUMNS} empty={emptyText(jobs, 'No firmware has been rolled out.')} />
      </Panel>
      <Panel title="Installed versions">
        <Table
          label="Devices per version"
          rows={versions.body?.groups?.map((group) => ({ version: group[VERSION] ?? null, devices: group.count })) ?? []}
          id={({ version }) => literal(version)}
          empty={emptyText(versions, 'No devices are registered.')}
          columns={[
            { title: 'Version', cell: ({ version }) => <a href={to(['devices'], { where: `${VERSION} ${version === null ? 'IS NULL' : `= ${literal(version)}`}` })}>{short(version ?? 'not reported')}</a> },
            { title: 'Share', cell: ({ devices }) => <meter max={versions.body?.count} value={devices} aria-hidden="true" /> },
            { title: 'Devices', cell: ({ devices }) => count(devices), isNumeric: true },
          ]}
        />
      </Panel>
      <Panel title="Images">
        <Table
          label="Firmware images"
          rows={images.body?.items ?? []}
          id={({ artifact }) => artifact}
          empty={emptyText(images, 'No images are stored. Upload one to roll it out in waves.')}
          columns={[
            { title: 'Image', cell: ({ name }) => name },
            { title: 'Digest', cell: ({ artifact }) => <code title={artifact}>{artifact.slice(0, 19)}</code> },
            { title: 'Size', cell: ({ size }) => bytes(size), isNumeric: true },
            { title: 'Copies', cell: ({ copies, nodes }) => <Badge tone={copies < nodes ? 'warn' : 'good'}>{copies} of {nodes}</Badge> },
            { title: 'Added', cell: ({ added_at }) => <RelativeTime at={added_at} /> },
            ...(canWrite ? [{ title: 'Actions', cell: actions }] : []),
          ]}
        />
      </Panel>
    </View>
  );
}
