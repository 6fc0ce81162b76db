/** What a device is, and how it is connected. */

import type { ReactNode } from 'react';

import { encodeSegment, request } from '../../api/client';
import { refreshAll, useQuery } from '../../api/hooks';
import { isObject } from '../../api/json';
import type { Device, Models, Twin } from '../../api/types';
import { plural, short } from '../../format';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { Badge, DialogButton, ErrorMessage, FormDialog, formValue, Panel, PropertyList, RelativeTime } from '../../ui/basics';
import { pick } from '../../ui/device-filter';
import { ProfileField } from '../../ui/profile-field';

type Property = [name: string, value: ReactNode];

const POLL_MS = 10_000;
const TAGS_SHOWN = 8;
/** The field of the firmware protocol, then those that devices commonly report instead. */
const VERSION_FIELDS = ['firmware.version', 'firmware', 'firmwareVersion', 'firmware_version', 'fw', 'deviceInformation.swVersion'];

export const storedMessages = ({ telemetry }: Device) => (telemetry.last_seq === 0 ? 0 : telemetry.last_seq - telemetry.first_seq + 1);

const optional = (name: string, value: ReactNode): Property[] => (value ? [[name, value]] : []);
const deviceLink = (id: string | null | undefined) => id && <a href={to(['devices', id])}>{id}</a>;

export function Identity({ device }: { device: Device }) {
  const { body: twin, problem } = useQuery<Twin>({ path: `/api/v1/devices/${encodeSegment(device.id)}/twin` }, POLL_MS);
  const absent = <span className="dim">{problem ? 'unknown' : '…'}</span>;
  const tags = Object.entries(twin?.tags ?? {}).filter(([, value]) => !isObject(value) && !Array.isArray(value));
  return (
    <Panel title="Device" headerActions={<a href={to(['devices', device.id], { show: 'twin' })}>Properties</a>}>
      <ErrorMessage problem={problem} />
      <PropertyList
        properties={[
          ['Model', twin ? <ModelName key="model" id={twin.model} /> : absent],
          ['Firmware', twin ? <Firmware key="firmware" twin={twin} /> : absent],
          ['Status', device.status],
          ['Registered', <RelativeTime key="created" at={device.created_at} />],
          ...optional('Enrollment group', device.enrollment),
          ['Shard', device.shard],
        ]}
      />
      {tags.length > 0 && (
        <ul className="tags" aria-label="Tags">
          {tags.slice(0, TAGS_SHOWN).map(([name, value]) => (
            <li key={name}><span className="dim">{name}</span> {short(value)}</li>
          ))}
          {tags.length > TAGS_SHOWN && <li>{tags.length - TAGS_SHOWN} more</li>}
        </ul>
      )}
    </Panel>
  );
}

/** A device can announce a model that the tenant does not have. */
function ModelName({ id }: { id: string | null | undefined }) {
  const { body } = useQuery<Models['items'][number]>(id ? { path: `/api/v1/models/${encodeSegment(id)}`, query: { format: 'summary' } } : null);
  if (!id) return <span className="dim">none</span>;
  if (!body) return id;
  return (
    <>
      <a href={to(['models'], { model: id })}>{body.display_name ?? id}</a>
      {body.display_name && <small>{id}</small>}
    </>
  );
}

function Firmware({ twin: { reported, desired } }: { twin: Twin }) {
  const version = VERSION_FIELDS.map((path) => pick(reported, path)).find((value) => value !== undefined && !isObject(value));
  const [ordered, state, error] = [pick(desired, 'firmware.version'), pick(reported, 'firmware.state'), pick(reported, 'firmware.error')];
  const hasFailed = typeof state === 'string' && /^(failed|error|rolled.?back)$/i.test(state);
  return (
    <>
      {version === undefined ? <span className="dim">not reported</span> : short(version)} {hasFailed && <Badge tone="warn">update failed</Badge>}
      {hasFailed && error !== undefined && <small>{short(error)}</small>}
      {!hasFailed && ordered !== undefined && short(ordered) !== short(version) && <small>Update to {short(ordered)} ordered</small>}
    </>
  );
}

function DeviceProfile({ device: { id, profile } }: { device: Device }) {
  const canWrite = usePermissions()('devices:write');
  const save = (data: FormData) =>
    request({ method: 'PATCH', path: `/api/v1/devices/${encodeSegment(id)}`, body: { profile: formValue(data, 'profile') || null } }).then(refreshAll);
  return (
    <>
      {profile ? <a href={to(['profiles', profile])}>{profile}</a> : <span className="dim">none</span>}{' '}
      {canWrite && (
        <DialogButton className="quiet" label="Change">
          {(close) => (
            <FormDialog title={`Profile of ${id}`} submitLabel="Save" close={close} action={save}>
              <ProfileField current={profile ?? ''} />
              <p>A change ends the connection of the device.</p>
            </FormDialog>
          )}
        </DialogButton>
      )}
    </>
  );
}

export function Connection({ device }: { device: Device }) {
  const { id, connection, telemetry } = device;
  const isOn = connection.state === 'connected';
  return (
    <Panel title="Connection" headerActions={<a href={to(['devices', id], { show: 'sessions' })}>History</a>}>
      <PropertyList
        properties={[
          // A clean session leaves no time behind, so its absence does not mean that the device has never connected.
          connection.since ? [isOn ? 'Connected' : 'Disconnected', <RelativeTime key="since" at={connection.since} />] : ['Connected', 'no'],
          ['Last message', telemetry.last_at ? <RelativeTime key="last" at={telemetry.last_at} /> : <span key="none" className="dim">none</span>],
          ...optional('Protocol', connection.protocol && `${connection.protocol.replace('mqtt-', 'MQTT ')} on node ${connection.node ?? '–'}`),
          ...optional('Gateway', deviceLink(connection.via ?? device.gateway)),
          ['Profile', <DeviceProfile key="profile" device={device} />],
          ...optional('Login', device.login_type === 'token' ? <span className="dim">secret token</span> : device.login),
          ['Credentials', device.credentials],
          ['Stored', plural(storedMessages(device), 'message')],
        ]}
      />
    </Panel>
  );
}
