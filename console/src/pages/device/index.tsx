/** One device, with everything that is known of it. */

import type { ReactNode } from 'react';

import { ask, part, word } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { Alarm, Device as Known, Page } from '../../api/types';
import { plural } from '../../format';
import { replace, to, useWord } from '../../route';
import { useMay } from '../../session';
import { Action, Ago, Badge, Facts, Trouble, View } from '../../ui/basics';
import { emptyText } from '../../ui/table';
import { AlarmTable } from '../alarms';
import { AuditTable } from '../audit';
import { Credentials } from './credentials';
import { Messages } from './messages';
import { Methods } from './methods';
import { RejectedMessages } from './rejected';
import { Sessions } from './sessions';
import { Telemetry } from './telemetry';
import { TwinParts } from './twin';

interface Tab {
  name: string;
  label: string;
  needs?: string;
  show: (device: Known) => ReactNode;
}

const TABS: Tab[] = [
  { name: '', label: 'Twin', show: (device) => <TwinParts device={device} /> },
  { name: 'telemetry', label: 'Telemetry', show: (device) => <Telemetry device={device} /> },
  { name: 'messages', label: 'Messages', show: ({ id }) => <Messages id={id} /> },
  { name: 'rejected', label: 'Rejected', show: ({ id }) => <RejectedMessages id={id} /> },
  { name: 'methods', label: 'Methods', needs: 'methods:invoke', show: (device) => <Methods device={device} /> },
  { name: 'alarms', label: 'Alarms', show: ({ id }) => <Alarms id={id} /> },
  { name: 'sessions', label: 'Sessions', show: (device) => <Sessions device={device} /> },
  {
    name: 'credentials',
    label: 'Credentials',
    needs: 'credentials:manage',
    show: (device) => <Credentials device={device} />,
  },
  { name: 'audit', label: 'Audit', needs: 'audit:read', show: ({ id }) => <AuditTable query={{ device: id }} /> },
];

const OFTEN_MS = 3_000;

export function Device({ id }: { id: string }) {
  const [chosen] = useWord('show');
  const may = useMay();
  const asked = { path: `/api/v1/devices/${part(id)}` };
  const { body: device, problem, again } = useAsk<Known>(asked, OFTEN_MS);
  const tabs = TABS.filter(({ needs }) => !needs || may(needs));
  const tab = tabs.find(({ name }) => name === chosen) ?? tabs[0];
  const isOn = device?.connection.state === 'connected';
  return (
    <View
      title={id}
      beside={device && <Badge tone={isOn ? 'good' : 'plain'}>{device.connection.state}</Badge>}
      asked={asked}
      command={`holdfast device get ${word(id)}`}
      problem={problem}
    >
      {device && (
        <>
          <Known device={device} again={again} />
          <nav className="tabs" aria-label={`Parts of ${id}`}>
            {tabs.map(({ name, label }) => (
              <a key={name} href={to(['devices', id], { show: name })} aria-current={name === tab?.name && 'page'}>
                {label}
              </a>
            ))}
          </nav>
          {tab?.show(device)}
        </>
      )}
    </View>
  );
}

function Known({ device, again }: { device: Known; again: () => void }) {
  const may = useMay();
  const { id, status, connection, telemetry, gateway, enrollment } = device;
  const path = `/api/v1/devices/${part(id)}`;
  const set = (status: string) => ask({ method: 'PATCH', path, body: { status } }).then(again);
  const remove = async () => {
    await ask({ method: 'DELETE', path });
    replace(to(['devices']));
  };
  const stored = telemetry.last_seq === 0 ? 0 : telemetry.last_seq - telemetry.first_seq + 1;
  return (
    <>
      <Facts
        facts={[
          ['Status', status === 'disabled' ? <Badge tone="warn">disabled</Badge> : status],
          ...(connection.since
            ? [
                [connection.state === 'connected' ? 'Connected' : 'Offline', <Ago key="since" at={connection.since} />],
                ['By', `${connection.protocol ?? '–'} at node ${connection.node ?? '–'}`],
              ]
            : []),
          ['Last message', <Ago key="last" at={telemetry.last_at} />],
          ['Stored', plural(stored, 'message')],
          ...(gateway ? [['Gateway', <a key="gateway" href={to(['devices', gateway])}>{gateway}</a>]] : []),
          ...(enrollment ? [['Enrolled by', enrollment]] : []),
          ['Shard', device.shard],
          ['Registered', <Ago key="created" at={device.created_at} />],
        ] as [string, ReactNode][]}
      />
      {may('devices:write') && (
        <p className="bar">
          {status === 'enabled' ? (
            <Action work={() => set('disabled')} sure={`${id} is disconnected, and refused until it is enabled again.`}>
              Disable
            </Action>
          ) : (
            <Action work={() => set('enabled')}>Enable</Action>
          )}
          <Action className="danger" work={remove} sure={`This deletes ${id} with its twin, its credentials and ${plural(stored, 'stored message')}.`}>
            Delete
          </Action>
        </p>
      )}
    </>
  );
}

function Alarms({ id }: { id: string }) {
  const query = { where: `id = '${id.replaceAll("'", "''")}'` };
  const open = useAsk<Page<Alarm>>({ path: '/api/v1/alarms', query }, OFTEN_MS);
  const over = useAsk<Page<Alarm>>({ path: '/api/v1/alarms', query: { ...query, state: 'cleared', from: '-30d' } }, 15_000);
  const rows = [...(open.body?.items ?? []), ...(over.body?.items ?? [])];
  const state = { problem: open.problem ?? over.problem, isLoading: open.isLoading || over.isLoading };
  return (
    <>
      <Trouble problem={state.problem} />
      <AlarmTable rows={rows} empty={emptyText(state, 'No alarm in the last 30 days.')} />
    </>
  );
}
