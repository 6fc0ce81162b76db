/** The test runs in the cluster's catalog, regardless of the machine that started them, and what each still owns. */

import { useQuery } from '../../api/hooks';
import type { TestRun, TestRunList } from '../../api/types';
import type { Tone } from '../../ui/basics';
import { Badge, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { Table } from '../../ui/table';

const TONES: Record<TestRun['state'], Tone> = { running: 'busy', cleaning: 'busy', kept: 'warn', ended: 'plain' };

function owned(run: TestRun): string {
  const { faults = [], images = [] } = run;
  if (run.state === 'ended') return faults.join(', ') || 'nothing';
  const objects = [
    ...run.drains.map((node) => `drain of node ${node}`),
    ...(run.temporary_tenant ? [`tenant ${run.temporary_tenant}`] : []),
    ...run.device_tenants.map((tenant) => `devices in ${tenant}`),
    ...run.rules.map(({ name }) => `rule ${name}`),
    ...run.routes.map(({ name }) => `route ${name}`),
    ...run.jobs.map(({ name }) => `job ${name}`),
    ...run.groups.map(({ name }) => `consumer group ${name}`),
    ...images.map(({ name }) => `image ${name.slice(0, 12)}`),
    ...faults,
  ];
  return objects.join(', ') || 'nothing';
}

export function TestRuns() {
  const { body, problem } = useQuery<TestRunList>({ path: '/api/v1/test-runs' }, 5_000);
  if (!body?.items.length) return null;
  return (
    <Panel title="Tests on this cluster">
      <ErrorMessage problem={problem} />
      <Table
        label="Tests on this cluster"
        rows={body.items}
        id={({ id }) => id}
        empty="There are no tests."
        columns={[
          { title: 'Test', cell: ({ id, name }) => `${name} (${id})` },
          { title: 'State', cell: ({ state, cleanup_error }) => <Badge tone={cleanup_error ? 'bad' : TONES[state]}>{state}</Badge> },
          { title: 'Owns', cell: owned },
          { title: 'Started', cell: ({ started_at }) => <RelativeTime at={started_at} /> },
          { title: 'From', cell: ({ host, address }) => host || address },
          { title: 'Problem', cell: ({ cleanup_error, expired }) => cleanup_error ?? (expired ? 'the lease expired' : '') },
        ]}
      />
    </Panel>
  );
}
