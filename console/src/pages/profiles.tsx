/** The profile list and editor. The editor shows what the text does with a message before it is saved. */

import { useRef, useState } from 'react';

import type { ApiRequest } from '../api/client';
import { encodeSegment, Problem, request, shellQuote } from '../api/client';
import { countDevices } from '../api/counts';
import { useAction, useDebounced, useQuery } from '../api/hooks';
import type { Profile, Profiles as ProfileList, ProfileTest } from '../api/types';
import { plural } from '../format';
import { replace, to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import { Action, Badge, Empty, ErrorMessage, Field, Panel, PropertyList, RelativeTime, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';

const PATH = '/api/v1/profiles';
const EXAMPLE = `description = "A smart plug"
unmatched = "store"

[[publish]]
topic = "tele/{base}/STATE"
to = "reported"

[[publish]]
topic = "tele/{base}/{stream...}"
to = "telemetry"

[messages]
topic = "cmnd/{base}/{name}"
`;
/** The fields of a test result, after the entry and its variables. */
const RESULT_FIELDS = ['to', 'child', 'stream', 'time', 'message_id', 'patch', 'online', 'rid', 'status', 'reply_topic'] as const;

const pathOf = (name: string) => `${PATH}/${encodeSegment(name)}`;
const usersOf = (name: string) => `profile = '${name}'`;

export function Profiles() {
  const [isNew] = useQueryParam('new');
  const [original] = useQueryParam('copy');
  if (!isNew) return <ProfileTable />;
  return original ? <ProfileView key={original} name={original} isCopy /> : <Editor source={EXAMPLE} />;
}

function ProfileTable() {
  const profiles = useQuery<ProfileList>({ path: PATH }, 10_000);
  const canWrite = usePermissions()('devices:write');
  return (
    <View
      title="Profiles"
      tools={canWrite && (<a className="button main" href={to(['profiles'], { new: '1' })}>New profile</a>)}
      apiRequest={{ path: PATH }}
      command="holdfast profile list"
      problem={profiles.problem}
    >
      <Table
        label="Profiles"
        rows={profiles.body?.items ?? []}
        id={({ name }) => name}
        empty={emptyText(profiles, 'There are no profiles.')}
        columns={[
          { title: 'Profile', cell: ({ name }) => <a href={to(['profiles', name])}>{name}</a> },
          { title: 'Description', cell: ({ description, error }) => (error ? <Badge tone="bad">{error}</Badge> : description) },
          { title: 'Updated', cell: ({ built_in, updated_at }) => (built_in ? 'built-in' : <RelativeTime at={updated_at} />) },
          { title: 'Used by', cell: ({ name }) => <a href={to(['devices'], { where: usersOf(name) })}>Devices</a> },
        ]}
      />
    </View>
  );
}

/** With `isCopy`, the profile is only the starting point of a new one. */
export function ProfileView({ name, isCopy = false }: { name: string; isCopy?: boolean }) {
  const apiRequest = { path: pathOf(name) };
  const { body, etag, problem } = useQuery<Profile>(apiRequest);
  if (!body) return <View title={name} apiRequest={apiRequest} problem={problem}>{null}</View>;
  return <Editor key={name} source={body.source ?? ''} profile={isCopy ? undefined : body} etag={etag} />;
}

function Editor({ source, profile, etag }: { source: string; profile?: Profile | undefined; etag?: string | undefined }) {
  const canWrite = usePermissions()('devices:write');
  const isEditable = canWrite && !profile?.built_in;
  const [name, setName] = useState(profile?.name ?? '');
  const [text, setText] = useState(source);
  // The version that the text is based on.
  const [base, setBase] = useState(etag);
  const [savedText, setSavedText] = useState<string>();
  const path = pathOf(name);
  const put: ApiRequest = { method: 'PUT', path, body: { source: text }, headers: profile ? { 'If-Match': base ?? '*' } : { 'If-None-Match': '*' } };
  const conflict = profile
    ? `Not saved: ${name} was changed or deleted after this page was loaded. Copy your text and reload the page.`
    : `A profile named ${name} already exists. Choose another name, or edit that profile.`;
  const save = useAction(async () => {
    const saved = await request(put).catch((error: unknown) => {
      throw error instanceof Problem && error.status === 412 ? new Problem(412, error.kind, conflict) : error;
    });
    setBase(saved.etag);
    setSavedText(text);
    if (!profile) replace(to(['profiles', name]));
  });
  return (
    <View
      title={profile?.name ?? 'New profile'}
      headerActions={profile?.built_in && <Badge>built-in</Badge>}
      tools={profile && canWrite && (<a className="button" href={to(['profiles'], { new: '1', copy: name })}>Copy to a new profile</a>)}
      apiRequest={profile ? { path } : put}
      command={profile ? `holdfast profile show ${shellQuote(name)}` : `holdfast profile put ${shellQuote(`${name || 'NAME'}.toml`)}`}
    >
      <div className="columns wide">
        <form
          className="stack"
          onSubmit={(event) => {
            event.preventDefault();
            void save.run();
          }}
        >
          {!profile && (
            <Field label="Name" hint="Letters, digits and -._">
              <input value={name} onChange={(event) => setName(event.target.value.trim())} required maxLength={64} pattern="[A-Za-z0-9._\-]+" autoCapitalize="off" />
            </Field>
          )}
          <Field label="Source" hint="TOML. The first matching entry applies.">
            <textarea rows={24} wrap="off" value={text} readOnly={!isEditable} onChange={(event) => setText(event.target.value)} spellCheck={false} />
          </Field>
          <ErrorMessage problem={save.problem} />
          {savedText === text && <p role="status">Saved.</p>}
          {isEditable && (
            <footer>
              {profile && <DeleteProfile name={name} />}
              <button className="main" disabled={save.isBusy}>{profile ? 'Save' : 'Create profile'}</button>
            </footer>
          )}
        </form>
        <MessageTest source={text} />
      </div>
    </View>
  );
}

/** The deletion is forced only if the confirmation has named the devices that it disconnects. */
function DeleteProfile({ name }: { name: string }) {
  const isUsed = useRef(false);
  const confirmation = async () => {
    const count = await countDevices(usersOf(name));
    isUsed.current = count > 0;
    return count > 0 ? `Without ${name}, ${plural(count, 'device')} can no longer connect.` : `No device has the profile ${name}.`;
  };
  const remove = async () => {
    await request({ method: 'DELETE', path: pathOf(name), query: { force: String(isUsed.current) } });
    replace(to(['profiles']));
  };
  return <Action className="danger" action={remove} confirmText={confirmation}>Delete</Action>;
}

function MessageTest({ source }: { source: string }) {
  const [topic, setTopic] = useState('');
  const [payload, setPayload] = useState('');
  const body = { source: useDebounced(source), topic: useDebounced(topic), payload: useDebounced(payload) };
  // Without a topic, the request still validates the source.
  const { body: result, problem } = useQuery<ProfileTest>({ method: 'POST', path: '/api/v1/profile-tests', body });
  return (
    <Panel title="Test a message">
      <div className="stack">
        <Field label="Topic">
          <input value={topic} onChange={(event) => setTopic(event.target.value)} placeholder="tele/kitchen/SENSOR" spellCheck={false} autoCapitalize="off" />
        </Field>
        <Field label="Payload">
          <textarea rows={4} value={payload} onChange={(event) => setPayload(event.target.value)} spellCheck={false} />
        </Field>
        <ErrorMessage problem={problem} />
        <div role="status">
          {result && (body.topic ? <TestResult result={result} /> : <Empty>The profile is valid. Enter a topic to see where its messages go; nothing is stored.</Empty>)}
        </div>
      </div>
    </Panel>
  );
}

function TestResult({ result }: { result: ProfileTest }) {
  const { line, pattern, variables, problem } = result;
  const given = RESULT_FIELDS.map((field) => [field, result[field]] as const).filter(([, value]) => value !== null && value !== undefined);
  const fields = [...Object.entries(variables).map(([name, value]) => [`{${name}}`, value] as const), ...given];
  return (
    <>
      {problem && <p><Badge tone="warn">stored as telemetry</Badge> {problem}</p>}
      <p>{pattern ? <>The entry in line {line} matches: <code>{pattern}</code></> : 'No entry matches.'}</p>
      <PropertyList properties={fields.map(([name, value]) => [name, <code key={name}>{typeof value === 'string' ? value : JSON.stringify(value)}</code>])} />
    </>
  );
}
