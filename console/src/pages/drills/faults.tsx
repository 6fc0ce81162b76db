/** Lists and injects individual faults on the node that serves the page. */

import { useState } from 'react';

import type { ApiRequest } from '../../api/client';
import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Leases } from '../../api/types';
import { count, span } from '../../format';
import { usePermissions } from '../../session';
import { Action, ErrorMessage, Panel, Select } from '../../ui/basics';
import { emptyText, Table } from '../../ui/table';

/** Fault presets that need no further parameters. */
const FAULTS = {
  cut: { label: 'partition from all other nodes', fault: { kind: 'link.cut', peer: '*' } },
  slow: { label: 'network latency (200 ms)', fault: { kind: 'link.latency', peer: '*', ms: 200, jitter_ms: 50 } },
  lossy: { label: 'frame loss (10 %)', fault: { kind: 'link.drop', peer: '*', percent: 10 } },
  disk: { label: 'disk latency (50 ms per sync)', fault: { kind: 'disk.latency', on: 'sync', ms: 50 } },
  full: { label: 'disk full', fault: { kind: 'disk.full' } },
  clock: { label: 'clock skew (+1 hour)', fault: { kind: 'clock.step', ms: 3_600_000 } },
  cpu: { label: 'CPU load (2 threads)', fault: { kind: 'cpu.hog', threads: 2 } },
} as const;

type FaultName = keyof typeof FAULTS;

const DURATIONS = [
  ['10000', '10 seconds'],
  ['60000', '1 minute'],
  ['300000', '5 minutes'],
] as const;

export function Faults() {
  const { body, problem, isLoading, refresh } = useQuery<Leases>({ path: '/api/v1/chaos/leases' }, 2_000);
  const can = usePermissions();
  const [name, setName] = useState<FaultName>('slow');
  const [duration, setDuration] = useState('60000');
  const injectRequest: ApiRequest = {
    method: 'PUT',
    path: `/api/v1/chaos/leases/console-${name}`,
    body: { fault: FAULTS[name].fault, ttl_ms: Number(duration) },
  };
  return (
    <Panel title="Fault injection on this node">
      <ErrorMessage problem={problem} />
      <Table
        label="Active faults"
        rows={body?.leases ?? []}
        id={({ id }) => id}
        empty={emptyText({ problem, isLoading }, 'No active faults.')}
        columns={[
          { title: 'Fault', cell: ({ id, kind }) => `${kind} (${id})` },
          { title: 'Expires in', cell: ({ expires_in_ms }) => span(expires_in_ms) },
          { title: 'Hits', cell: ({ hits }) => count(hits), isNumeric: true },
          {
            title: 'Actions',
            cell: ({ id }) =>
              can('chaos:write') && (
                <Action action={() => request({ method: 'DELETE', path: `/api/v1/chaos/leases/${encodeURIComponent(id)}` }).then(refresh)}>
                  Heal
                </Action>
              ),
          },
        ]}
      />
      {can('chaos:write') && (
        <p className="bar">
          <Select
            label="Fault"
            value={name}
            options={Object.entries(FAULTS).map(([name, { label }]) => [name, label] as const)}
            set={(value) => setName(value as FaultName)}
          />
          <Select label="Duration" value={duration} options={DURATIONS} set={setDuration} />
          <Action
            className="danger"
            action={() => request(injectRequest).then(refresh)}
            confirmText={`Inject this fault on the node that serves this page: ${FAULTS[name].label}. It expires automatically. Devices may be affected.`}
          >
            Inject
          </Action>
        </p>
      )}
    </Panel>
  );
}
