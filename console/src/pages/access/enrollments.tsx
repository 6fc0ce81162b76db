/** Groups by which devices register themselves. The API tells them with their keys and notes who asks, so it takes a click. */

import { useState } from 'react';

import { ask, part } from '../../api/ask';
import { countDevices } from '../../api/counts';
import { useAsk } from '../../api/hooks';
import { isObject, parseOrText } from '../../api/json';
import type { Enrollment, JsonObject, Page } from '../../api/types';
import { plural } from '../../format';
import { to } from '../../route';
import { Action, Badge, Check, Dialog, Empty, Field, FormDialog, Panel, Request, Secrets, Trouble, typed } from '../../ui/basics';
import { Table } from '../../ui/table';
import { literal } from '../../ui/where';

const PATH = '/api/v1/enrollments';
const AGAIN = { keep: 'keeps its twin', reset: 'begins with a new twin', never: 'stays as it is' };
const CERTIFICATE = /-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----/gs;

/** The API replaces a group as a whole, and makes a new key for each that is left out. */
function replace(group: Enrollment, change: Partial<Enrollment>) {
  const { primary_key, secondary_key, authorities, enabled, quarantine, reprovision, desired, tags } = { ...group, ...change };
  const body = { primary_key, secondary_key, authorities, enabled, quarantine, reprovision, desired, tags };
  return ask<Enrollment>({ method: 'PUT', path: `${PATH}/${part(group.id)}`, body, headers: { 'If-Match': `"${group.etag}"` } });
}

/** A key may have to be revoked while a shard is down, so a failed count does not block the action. */
const enrolled = ({ id }: Enrollment) =>
  countDevices(`enrolled = ${literal(id)}`).then(
    (devices) => plural(devices, 'device'),
    () => 'an unknown number of devices',
  );

export function Enrollments() {
  const [isShown, setShown] = useState(false);
  const { body, problem, again } = useAsk<Page<Enrollment>>(isShown ? { path: PATH } : null);
  const [edited, setEdited] = useState<Enrollment | 'new'>();
  const [opened, setOpened] = useState<Enrollment>();
  const changed = () => {
    setShown(true);
    again();
  };
  return (
    <Panel
      title="Enrollment groups"
      beside={
        <button type="button" onClick={() => setEdited('new')}>
          New group
        </button>
      }
    >
      <Trouble problem={problem} />
      {!isShown && (
        <p className="bar">
          <button type="button" onClick={() => setShown(true)}>
            Show groups
          </button>
          <span className="dim">They come with their keys, so the audit log notes who looks.</span>
        </p>
      )}
      {body && (
        <Table
          label="Groups"
          rows={body.items}
          id={({ id }) => id}
          empty="No group lets devices register themselves."
          columns={[
            { title: 'Group', cell: ({ id }) => <a href={to(['devices'], { where: `enrolled = ${literal(id)}` })}>{id}</a> },
            { title: 'Proof', cell: ({ authorities }) => (authorities ? 'certificates' : 'keys') },
            { title: 'New devices', cell: admits },
            {
              title: 'Actions',
              cell: (group) => (
                <>
                  <button type="button" onClick={() => setEdited(group)}>
                    Edit<span className="unseen"> {group.id}</span>
                  </button>
                  {!group.authorities && (
                    <button type="button" onClick={() => setOpened(group)}>
                      Keys<span className="unseen"> of {group.id}</span>
                    </button>
                  )}
                  <Action
                    className="danger"
                    work={() => ask({ method: 'DELETE', path: `${PATH}/${part(group.id)}` }).then(again)}
                    sure={async () => `No device can register with ${group.id} any more. It has enrolled ${await enrolled(group)}; they stay registered.`}
                  >
                    Delete<span className="unseen"> {group.id}</span>
                  </Action>
                </>
              ),
            },
          ]}
        />
      )}
      <Request asked={{ path: PATH }} command="holdfast enrollment list" />
      {edited && <GroupForm group={edited === 'new' ? undefined : edited} close={() => setEdited(undefined)} again={changed} />}
      {opened && <Keys group={opened} set={setOpened} again={again} />}
    </Panel>
  );
}

function admits({ enabled, quarantine }: Enrollment) {
  if (!enabled) return <Badge tone="warn">are refused</Badge>;
  return quarantine ? <Badge tone="busy">wait to be enabled</Badge> : <Badge tone="good">are let in</Badge>;
}

function section(data: FormData, name: string): JsonObject {
  const value = parseOrText(typed(data, name) || '{}');
  if (isObject(value)) return value;
  throw new Error(`${name}: write a JSON object, such as {"site": "north"}`);
}

function authorities(data: FormData): string[] | undefined {
  const text = typed(data, 'authorities');
  // The node says what is wrong with a text that holds none.
  return text ? (text.match(CERTIFICATE) ?? [text]) : undefined;
}

function GroupForm({ group, close, again }: { group: Enrollment | undefined; close: () => void; again: () => void }) {
  const save = async (data: FormData) => {
    const body = {
      authorities: authorities(data),
      enabled: data.has('enabled'),
      quarantine: data.has('quarantine'),
      reprovision: typed(data, 'reprovision'),
      desired: section(data, 'desired'),
      tags: section(data, 'tags'),
    };
    const path = `${PATH}/${part(typed(data, 'id'))}`;
    await (group ? replace(group, body) : ask({ method: 'PUT', path, body, headers: { 'If-None-Match': '*' } })).finally(again);
  };
  return (
    <FormDialog title={group ? `Group ${group.id}` : 'New group'} doing={group ? 'Save' : 'Create'} close={close} work={save}>
      {!group && (
        <Field label="Name">
          <input name="id" required spellCheck={false} autoCapitalize="off" />
        </Field>
      )}
      {(!group || group.authorities) && (
        <Field label="Authorities" hint={`One or two certificates in PEM form.${group ? '' : ' Without any, the group gets two keys.'}`}>
          <textarea name="authorities" rows={3} required={Boolean(group)} defaultValue={group?.authorities?.join('\n')} spellCheck={false} />
        </Field>
      )}
      <Check name="enabled" isOn={group?.enabled ?? true}>
        Devices may register
      </Check>
      <Check name="quarantine" isOn={group?.quarantine}>
        New devices stay disabled until somebody enables them
      </Check>
      <Field label="A device that registers again">
        <select name="reprovision" defaultValue={group?.reprovision}>
          {Object.entries(AGAIN).map(([value, label]) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      </Field>
      <Field label="Tags of a new device">
        <textarea name="tags" rows={2} defaultValue={JSON.stringify(group?.tags ?? {})} spellCheck={false} />
      </Field>
      <Field label="Desired properties of a new device">
        <textarea name="desired" rows={2} defaultValue={JSON.stringify(group?.desired ?? {})} spellCheck={false} />
      </Field>
    </FormDialog>
  );
}

function Keys({ group, set, again }: { group: Enrollment; set: (group: Enrollment | undefined) => void; again: () => void }) {
  const renew = async (key: string) => set((await replace(group, { [`${key}_key`]: undefined }).finally(again)).body);
  return (
    <Dialog title={`Keys of ${group.id}`} close={() => set(undefined)}>
      <Secrets
        secrets={[
          ['Primary key', group.primary_key],
          ['Secondary key', group.secondary_key],
        ]}
      />
      <Empty>The key of each device is derived from one of them. They never belong on a device.</Empty>
      <footer>
        {['primary', 'secondary'].map((key) => (
          <Action key={key} work={() => renew(key)} sure={async () => `Devices whose key is derived from the ${key} key cannot register any more. The group has enrolled ${await enrolled(group)}.`}>
            Replace the {key} key
          </Action>
        ))}
        <button type="button" className="main" onClick={() => set(undefined)}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
