/** Single faults at the node that sends the page: those in force, and one by hand. */

import { useState } from 'react';

import type { Asked } from '../../api/ask';
import { ask } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { Leases } from '../../api/types';
import { count, span } from '../../format';
import { useMay } from '../../session';
import { Action, Choice, Panel, Trouble } from '../../ui/basics';
import { emptyText, Table } from '../../ui/table';

/** Of all kinds that there are, those that need no more to be said. */
const FAULTS = {
  cut: { label: 'cut its links to all other nodes', fault: { kind: 'link.cut', peer: '*' } },
  slow: { label: 'make its links slow (200 ms)', fault: { kind: 'link.latency', peer: '*', ms: 200, jitter_ms: 50 } },
  lossy: { label: 'lose one frame in ten', fault: { kind: 'link.drop', peer: '*', percent: 10 } },
  disk: { label: 'make its disk slow (50 ms a sync)', fault: { kind: 'disk.latency', on: 'sync', ms: 50 } },
  full: { label: 'fill its disk', fault: { kind: 'disk.full' } },
  clock: { label: 'set its clock an hour ahead', fault: { kind: 'clock.step', ms: 3_600_000 } },
  cpu: { label: 'keep two processors busy', fault: { kind: 'cpu.hog', threads: 2 } },
} as const;

type FaultName = keyof typeof FAULTS;

const SPANS = [
  ['10000', '10 seconds'],
  ['60000', 'a minute'],
  ['300000', '5 minutes'],
] as const;

export function Faults() {
  const { body, problem, isLoading, again } = useAsk<Leases>({ path: '/api/v1/chaos/leases' }, 2_000);
  const may = useMay();
  const [name, setName] = useState<FaultName>('slow');
  const [lasts, setLasts] = useState('60000');
  const begin: Asked = {
    method: 'PUT',
    path: `/api/v1/chaos/leases/console-${name}`,
    body: { fault: FAULTS[name].fault, ttl_ms: Number(lasts) },
  };
  return (
    <Panel title="Faults at the node that sends you this page">
      <Trouble problem={problem} />
      <Table
        label="Faults in force"
        rows={body?.leases ?? []}
        id={({ id }) => id}
        empty={emptyText({ problem, isLoading }, 'No fault is active.')}
        columns={[
          { title: 'Fault', cell: ({ id, kind }) => `${kind ?? ''} (${id})` },
          { title: 'Ends in', cell: ({ expires_in_ms }) => span(expires_in_ms ?? 0) },
          { title: 'Has acted', cell: ({ hits }) => `${count(hits ?? 0)} times`, isFigure: true },
          {
            title: 'Actions',
            cell: ({ id }) =>
              may('chaos:write') && (
                <Action work={() => ask({ method: 'DELETE', path: `/api/v1/chaos/leases/${encodeURIComponent(id)}` }).then(again)}>
                  Heal
                </Action>
              ),
          },
        ]}
      />
      {may('chaos:write') && (
        <p className="bar">
          <Choice
            label="Now"
            value={name}
            among={Object.entries(FAULTS).map(([name, { label }]) => [name, label] as const)}
            set={(value) => setName(value as FaultName)}
          />
          <Choice label="for" value={lasts} among={SPANS} set={setLasts} />
          <Action
            className="danger"
            work={() => ask(begin).then(again)}
            sure={`This node will ${FAULTS[name].label}. It heals by itself, and devices may notice.`}
          >
            Inject
          </Action>
        </p>
      )}
    </Panel>
  );
}
