/** Enrollment groups. Listing them returns their keys and is audited, so the list loads only on request. */

import { useState } from 'react';

import { encodeSegment, request } from '../../api/client';
import { countDevices } from '../../api/counts';
import { useQuery } from '../../api/hooks';
import { isObject, parseOrText } from '../../api/json';
import type { Enrollment, JsonObject, Page } from '../../api/types';
import { plural } from '../../format';
import { to } from '../../route';
import { Action, Badge, Checkbox, Dialog, Empty, ErrorMessage, Field, FormDialog, formValue, Panel, RequestCommands, Secrets } from '../../ui/basics';
import { Table } from '../../ui/table';
import { literal } from '../../ui/device-filter';

const PATH = '/api/v1/enrollments';
const REPROVISION_LABELS = { keep: 'keeps its twin', reset: 'starts with a new twin', never: 'is left unchanged' };
const CERTIFICATE = /-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----/gs;

/** PUT replaces the whole group and generates a new key for each omitted key. */
function replace(group: Enrollment, change: Partial<Enrollment>) {
  const { primary_key, secondary_key, authorities, enabled, quarantine, reprovision, desired, tags } = { ...group, ...change };
  const body = { primary_key, secondary_key, authorities, enabled, quarantine, reprovision, desired, tags };
  return request<Enrollment>({ method: 'PUT', path: `${PATH}/${encodeSegment(group.id)}`, body, headers: { 'If-Match': `"${group.etag}"` } });
}

/** A key may have to be revoked while a shard is down, so a failed count does not block the action. */
const enrolled = ({ id }: Enrollment) =>
  countDevices(`enrolled = ${literal(id)}`).then(
    (devices) => plural(devices, 'device'),
    () => 'an unknown number of devices',
  );

export function Enrollments() {
  const [isShown, setShown] = useState(false);
  const { body, problem, refresh } = useQuery<Page<Enrollment>>(isShown ? { path: PATH } : null);
  const [edited, setEdited] = useState<Enrollment | 'new'>();
  const [opened, setOpened] = useState<Enrollment>();
  const changed = () => {
    setShown(true);
    refresh();
  };
  return (
    <Panel
      title="Enrollment groups"
      headerActions={
        <button type="button" onClick={() => setEdited('new')}>
          New group
        </button>
      }
    >
      <ErrorMessage problem={problem} />
      {!isShown && (
        <p className="bar">
          <button type="button" onClick={() => setShown(true)}>
            Show groups
          </button>
          <span className="dim">The list includes keys, so viewing it is recorded in the audit log.</span>
        </p>
      )}
      {body && (
        <Table
          label="Groups"
          rows={body.items}
          id={({ id }) => id}
          empty="No enrollment groups."
          columns={[
            { title: 'Group', cell: ({ id }) => <a href={to(['devices'], { where: `enrolled = ${literal(id)}` })}>{id}</a> },
            { title: 'Attestation', cell: ({ authorities }) => (authorities ? 'certificates' : 'keys') },
            { title: 'New devices', cell: admissionBadge },
            {
              title: 'Actions',
              cell: (group) => (
                <>
                  <button type="button" onClick={() => setEdited(group)}>
                    Edit<span className="visually-hidden"> {group.id}</span>
                  </button>
                  {!group.authorities && (
                    <button type="button" onClick={() => setOpened(group)}>
                      Keys<span className="visually-hidden"> for {group.id}</span>
                    </button>
                  )}
                  <Action
                    className="danger"
                    action={() => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(group.id)}` }).then(refresh)}
                    confirmText={async () => `Devices will no longer be able to register through ${group.id}. Existing registrations (${await enrolled(group)}) are not affected.`}
                  >
                    Delete<span className="visually-hidden"> {group.id}</span>
                  </Action>
                </>
              ),
            },
          ]}
        />
      )}
      <RequestCommands apiRequest={{ path: PATH }} command="holdfast enrollment list" />
      {edited && <GroupForm group={edited === 'new' ? undefined : edited} close={() => setEdited(undefined)} refresh={changed} />}
      {opened && <Keys group={opened} set={setOpened} refresh={refresh} />}
    </Panel>
  );
}

function admissionBadge({ enabled, quarantine }: Enrollment) {
  if (!enabled) return <Badge tone="warn">rejected</Badge>;
  return quarantine ? <Badge tone="busy">quarantined</Badge> : <Badge tone="good">accepted</Badge>;
}

function section(data: FormData, name: string): JsonObject {
  const value = parseOrText(formValue(data, name) || '{}');
  if (isObject(value)) return value;
  throw new Error(`${name} must be a JSON object, such as {"site": "north"}`);
}

function authorities(data: FormData): string[] | undefined {
  const text = formValue(data, 'authorities');
  // Text without a certificate is sent unchanged, so that the server reports the error.
  return text ? (text.match(CERTIFICATE) ?? [text]) : undefined;
}

function GroupForm({ group, close, refresh }: { group: Enrollment | undefined; close: () => void; refresh: () => void }) {
  const save = async (data: FormData) => {
    const body = {
      authorities: authorities(data),
      enabled: data.has('enabled'),
      quarantine: data.has('quarantine'),
      reprovision: formValue(data, 'reprovision'),
      desired: section(data, 'desired'),
      tags: section(data, 'tags'),
    };
    const path = `${PATH}/${encodeSegment(formValue(data, 'id'))}`;
    await (group ? replace(group, body) : request({ method: 'PUT', path, body, headers: { 'If-None-Match': '*' } })).finally(refresh);
  };
  return (
    <FormDialog title={group ? `Group ${group.id}` : 'New group'} submitLabel={group ? 'Save' : 'Create'} close={close} action={save}>
      {!group && (
        <Field label="Name">
          <input name="id" required spellCheck={false} autoCapitalize="off" />
        </Field>
      )}
      {(!group || group.authorities) && (
        <Field label="CA certificates" hint={`One or two certificates in PEM format.${group ? '' : ' Leave empty to generate two symmetric keys.'}`}>
          <textarea name="authorities" rows={3} required={Boolean(group)} defaultValue={group?.authorities?.join('\n')} spellCheck={false} />
        </Field>
      )}
      <Checkbox name="enabled" isOn={group?.enabled ?? true}>
        Allow registration
      </Checkbox>
      <Checkbox name="quarantine" isOn={group?.quarantine}>
        Quarantine new devices (disabled until an operator enables them)
      </Checkbox>
      <Field label="On reprovisioning, a device">
        <select name="reprovision" defaultValue={group?.reprovision}>
          {Object.entries(REPROVISION_LABELS).map(([value, label]) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      </Field>
      <Field label="Initial tags">
        <textarea name="tags" rows={2} defaultValue={JSON.stringify(group?.tags ?? {})} spellCheck={false} />
      </Field>
      <Field label="Initial desired properties">
        <textarea name="desired" rows={2} defaultValue={JSON.stringify(group?.desired ?? {})} spellCheck={false} />
      </Field>
    </FormDialog>
  );
}

function Keys({ group, set, refresh }: { group: Enrollment; set: (group: Enrollment | undefined) => void; refresh: () => void }) {
  const renew = async (key: string) => set((await replace(group, { [`${key}_key`]: undefined }).finally(refresh)).body);
  return (
    <Dialog title={`Keys for ${group.id}`} close={() => set(undefined)}>
      <Secrets
        secrets={[
          ['Primary key', group.primary_key],
          ['Secondary key', group.secondary_key],
        ]}
      />
      <Empty>Each device key is derived from one of these keys. Never store a group key on a device.</Empty>
      <footer>
        {['primary', 'secondary'].map((key) => (
          <Action key={key} action={() => renew(key)} confirmText={async () => `Devices whose key is derived from the ${key} key will no longer be able to register. The group has enrolled ${await enrolled(group)}.`}>
            Rotate {key} key
          </Action>
        ))}
        <button type="button" className="main" onClick={() => set(undefined)}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
