/** Device credentials. Reading them is audited, so they load only on request. */

import { useState } from 'react';

import { encodeSegment, request, shellQuote } from '../../api/client';
import type { Device, DeviceCredentials } from '../../api/types';
import { Action, Copy, DialogButton, Empty, FormDialog, Panel, PropertyList, RequestCommands } from '../../ui/basics';
import { formPassword, PasswordField } from '../../ui/password-field';

const KINDS: Record<string, string> = {
  keys: 'symmetric keys',
  password: 'a password, which is stored as a hash and cannot be shown',
  thumbprints: 'certificate thumbprint',
  authority: 'CA-signed certificate',
  issued: 'a certificate that the device CA has issued',
  revoked: 'none, because its credentials were revoked',
  none: 'none (any client that knows the device ID can connect, if the cluster allows it)',
};

const label = (name: string) => name.replaceAll('_', ' ').replace(/^./, (first) => first.toUpperCase());

export function Credentials({ device: { id, credentials } }: { device: Device }) {
  const [loaded, setLoaded] = useState<DeviceCredentials>();
  const path = `/api/v1/devices/${encodeSegment(id)}/credentials`;
  const show = async () => setLoaded((await request<DeviceCredentials>({ path })).body);
  const rotate = async (key: string) =>
    setLoaded((await request<DeviceCredentials>({ method: 'POST', path: `${path}/rotate`, body: { key } })).body);
  const setPassword = async (data: FormData) =>
    setLoaded((await request<DeviceCredentials>({ method: 'PUT', path, body: { type: 'password', password: formPassword(data) } })).body);
  const type = loaded && loaded.type !== 'issued' ? loaded.type : credentials;
  const canShow = !loaded && type !== 'none' && type !== 'password';
  const secrets =
    loaded?.type === 'issued'
      ? loaded.certificates.map((it, at) => [`certificate ${String(at + 1)}, until ${it.expires_at}`, it.thumbprint] as const)
      : Object.entries<string | null>(loaded ?? {}).filter(([name]) => name !== 'type');
  return (
    <Panel title="Credentials">
      <p>Authentication: {KINDS[type] ?? type}.</p>
      {loaded ? (
        <PropertyList
          properties={secrets.map(([name, value]) => [
            label(name),
            value ? (
              <span key={name}>
                <code>{value}</code> <Copy text={value} />
              </span>
            ) : (
              '–'
            ),
          ])}
        />
      ) : (
        canShow && <Empty>Viewing credentials is recorded in the audit log.</Empty>
      )}
      <div className="bar">
        {canShow && <Action action={show}>Show</Action>}
        {type === 'keys' &&
          ['primary', 'secondary'].map((key) => (
            <Action key={key} action={() => rotate(key)} confirmText={`Clients that use the ${key} key of ${id} will be disconnected and can no longer authenticate with it.`}>
              Rotate {key} key
            </Action>
          ))}
        <DialogButton label={type === 'password' ? 'Change password' : 'Set password'}>
          {(close) => (
            <FormDialog title={`Password of ${id}`} submitLabel="Save" close={close} action={setPassword}>
              <PasswordField isRequired hint="It replaces the current credentials, and the device is disconnected." />
            </FormDialog>
          )}
        </DialogButton>
      </div>
      <RequestCommands apiRequest={{ path }} command={`holdfast device keys ${shellQuote(id)}`} />
    </Panel>
  );
}
