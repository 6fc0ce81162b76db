/** The destinations of rules and routes: their state, and a test notification for each. */

import { useState } from 'react';

import { request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Destination, DestinationFailures, DestinationTest, Page } from '../api/types';
import { usePermissions } from '../session';
import { Action, Badge, ErrorMessage, Panel } from '../ui/basics';
import { Table } from '../ui/table';

const PATH = '/api/v1/destinations';

export interface DestinationHealth {
  /** One entry for each failing destination. */
  failing: { name: string; error: string }[];
  /** The state of a destination could not be determined. */
  isUnknown: boolean;
  isLoading: boolean;
}

/** The destinations of all tenants if the token may read the cluster; otherwise those of its own tenant. */
export function useDestinationHealth(every: number): DestinationHealth {
  const canReadCluster = usePermissions()('cluster:read');
  const all = useQuery<DestinationFailures>(canReadCluster ? { path: '/api/v1/cluster/destination-failures' } : null, every);
  const own = useQuery<Page<Destination>>(canReadCluster ? null : { path: PATH }, every);
  const errors = new Map<string, string>();
  for (const { tenant, destination, error } of all.body?.items ?? []) errors.set(`${destination} (tenant ${tenant})`, error);
  const listed = own.body?.items ?? [];
  for (const { name, state, last_error } of listed) if (state === 'failing') errors.set(name, last_error ?? '');
  const { problem, isLoading } = canReadCluster ? all : own;
  return {
    failing: [...errors].map(([name, error]) => ({ name, error })),
    isUnknown: !!problem || all.body?.complete === false || listed.some(({ state }) => state === 'unknown'),
    isLoading,
  };
}

function TestButton({ name }: { name: string }) {
  const [result, setResult] = useState('');
  const test = async () => {
    setResult('');
    const { body } = await request<DestinationTest>({ method: 'POST', path: `${PATH}/${encodeURIComponent(name)}/test` });
    setResult(body.delivered ? 'Delivered.' : `Failed: ${body.error ?? 'unknown error'}`);
  };
  return (
    <>
      <Action action={test} confirmText={`Send one test notification to ${name}? Its recipients will see it.`}>
        Send test
      </Action>{' '}
      <span role="status">{result}</span>
    </>
  );
}

function State({ state }: Destination) {
  if (state === 'ok') return <Badge tone="good">no errors</Badge>;
  return <Badge tone={state === 'failing' ? 'bad' : 'warn'}>{state}</Badge>;
}

export function Destinations() {
  const mayTest = usePermissions()('messages:write');
  const { body, problem } = useQuery<Page<Destination>>({ path: PATH }, 10_000);
  if (!body || body.items.length === 0) return <ErrorMessage problem={problem} />;
  return (
    <Panel title="Destinations">
      <Table
        label="Destinations"
        rows={body.items}
        id={({ name }) => name}
        empty=""
        isProse
        columns={[
          { title: 'Name', cell: ({ name }) => name },
          { title: 'Type', cell: ({ kind, format }) => format ?? kind },
          { title: 'State', cell: (destination) => <State {...destination} /> },
          { title: 'Last error', cell: ({ last_error }) => last_error },
          ...(mayTest ? [{ title: 'Test', cell: ({ name }: Destination) => <TestButton name={name} /> }] : []),
        ]}
      />
    </Panel>
  );
}
