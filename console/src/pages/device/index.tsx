/** The device page and its tabs. */

import type { ReactNode } from 'react';

import { encodeSegment, request, shellQuote } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Device as DeviceRecord } from '../../api/types';
import { plural } from '../../format';
import { replace, to, useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import { Action, Placeholder, View } from '../../ui/basics';
import { AuditTable } from '../audit';
import type { OpenAlarms } from './alarms';
import { AlarmHistory, StatusBadges, useOpenAlarms } from './alarms';
import { Credentials } from './credentials';
import { storedMessages } from './facts';
import { Messages } from './messages';
import { Methods } from './methods';
import { Overview } from './overview';
import { RejectedMessages } from './rejected';
import { Sessions } from './sessions';
import { Telemetry } from './telemetry';
import { DeviceTrace } from './trace';
import { TwinSections } from './twin';

interface Tab {
  name: string;
  label: string;
  needs?: string;
  show: (device: DeviceRecord, alarms: OpenAlarms) => ReactNode;
}

const TABS: Tab[] = [
  { name: '', label: 'Overview', show: (device, alarms) => <Overview device={device} alarms={alarms} /> },
  { name: 'twin', label: 'Twin', show: (device) => <TwinSections device={device} /> },
  { name: 'telemetry', label: 'Telemetry', show: (device) => <Telemetry device={device} /> },
  { name: 'messages', label: 'Messages', show: ({ id, profile }) => <Messages id={id} hasProfile={Boolean(profile)} /> },
  { name: 'rejected', label: 'Rejected', show: ({ id }) => <RejectedMessages id={id} /> },
  { name: 'methods', label: 'Methods', needs: 'methods:invoke', show: (device) => <Methods device={device} /> },
  { name: 'alarms', label: 'Alarms', show: ({ id }, alarms) => <AlarmHistory id={id} alarms={alarms} /> },
  { name: 'sessions', label: 'Sessions', show: (device) => <Sessions device={device} /> },
  { name: 'trace', label: 'Trace', needs: 'devices:write', show: () => null },
  {
    name: 'credentials',
    label: 'Credentials',
    needs: 'credentials:manage',
    show: (device) => <Credentials device={device} />,
  },
  { name: 'audit', label: 'Audit', needs: 'audit:read', show: ({ id }) => <AuditTable query={{ device: id }} /> },
];

const POLL_MS = 3_000;

export function Device({ id }: { id: string }) {
  const [tabName] = useQueryParam('show');
  const can = usePermissions();
  const apiRequest = { path: `/api/v1/devices/${encodeSegment(id)}` };
  const { body: device, problem, refresh } = useQuery<DeviceRecord>(apiRequest, POLL_MS);
  const alarms = useOpenAlarms(problem?.status === 404 ? undefined : id);
  const tabs = TABS.filter(({ needs }) => !needs || can(needs));
  const requested = TABS.find(({ name }) => name === tabName) ?? TABS[0];
  const tab = tabs.find((allowed) => allowed === requested);
  return (
    <View
      title={id}
      headerActions={device && <StatusBadges device={device} isCurrent={!problem} alarms={alarms} />}
      tools={device && can('devices:write') && <DeviceActions device={device} refresh={refresh} />}
      apiRequest={apiRequest}
      command={`holdfast device show ${shellQuote(id)}`}
      problem={problem}
    >
      {device && (
        <>
          <nav className="tabs" aria-label={`Tabs for ${id}`}>
            {tabs.map(({ name, label }) => (
              <a key={name} href={to(['devices', id], { show: name })} aria-current={name === tab?.name && 'page'}>
                {label}
              </a>
            ))}
          </nav>
          {tab ? tab.show(device, alarms) : <Placeholder>{`This tab requires the ${requested?.needs ?? ''} permission.`}</Placeholder>}
        </>
      )}
      {!device && problem?.status === 404 && can('devices:write') && tab?.name !== 'trace' && (
        <a href={to(['devices', id], { show: 'trace' })}>Trace connection attempts with this id</a>
      )}
      {/* A trace needs no device, and continues when the device registers. */}
      {tab?.name === 'trace' && <DeviceTrace key={id} id={id} />}
    </View>
  );
}

function DeviceActions({ device, refresh }: { device: DeviceRecord; refresh: () => void }) {
  const { id, status } = device;
  const path = `/api/v1/devices/${encodeSegment(id)}`;
  const set = (status: string) => request({ method: 'PATCH', path, body: { status } }).then(refresh);
  const remove = async () => {
    await request({ method: 'DELETE', path });
    replace(to(['devices']));
  };
  return (
    <>
      {status === 'enabled' ? (
        <Action action={() => set('disabled')} confirmText={`${id} will be disconnected and cannot reconnect until it is enabled.`}>
          Disable
        </Action>
      ) : (
        <Action action={() => set('enabled')}>Enable</Action>
      )}
      <Action className="danger" action={remove} confirmText={`This deletes ${id} with its twin, its credentials and ${plural(storedMessages(device), 'stored message')}.`}>
        Delete
      </Action>
    </>
  );
}
