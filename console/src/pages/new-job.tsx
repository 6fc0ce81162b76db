/** The form for a new job. Preview, command and request are all built from the current contents of its fields. */

import { useState } from 'react';

import type { ApiRequest } from '../api/client';
import { request, shellQuote } from '../api/client';
import { useAction, useDebounced, useDraft, useQuery } from '../api/hooks';
import { parseOrText, rejectRounded } from '../api/json';
import type { Artifact, Job, JobDryRun, Page } from '../api/types';
import { count, plural } from '../format';
import { replace, splitList, to, useQueryParam } from '../route';
import type { Confirmation } from '../ui/basics';
import { ConfirmDialog, Empty, ErrorMessage, Field, Select, View } from '../ui/basics';
import { DeviceFilter } from '../ui/device-filter';

const OPERATIONS = {
  desired: { label: 'set desired properties', field: 'Properties', example: '{"interval": 60}' },
  tags: { label: 'set tags', field: 'Tags', example: '{"site": "north"}' },
  method: { label: 'call a method', field: 'Method', example: 'reboot' },
  message: { label: 'queue a message', field: 'Message', example: '{"text": "hello"}' },
  firmware: { label: 'install firmware', field: 'Version', example: '2.4.1, exactly as devices report it after the update' },
  enabled: { label: 'enable', field: '', example: '' },
  disabled: { label: 'disable', field: '', example: '' },
};

type Operation = keyof typeof OPERATIONS;

const CANARY = {
  waves: [{ share: '1%', min: 10 }, { share: '100%' }],
  next: { done: '95%' },
  stop: { bad: '3%', at_least: 5 },
};
const CANARY_LABEL = 'Start with 1 % of the devices (at least 10), and stop if more than 3 % (at least 5) fail';

const PATH = '/api/v1/jobs';
const DRY_RUN = { method: 'POST', path: PATH, query: { dry_run: true, timeout_ms: 14_000 } } as const;
/** The devices do not depend on the operation, so the preview is a dry run of a placeholder. */
const PREVIEW = { name: 'preview', do: { tags: { preview: true } } };
const IDS_SHOWN = 10;

function operationBody(operation: Operation, text: string, artifact: string): Record<string, unknown> {
  switch (operation) {
    case 'desired':
    case 'tags':
      return { [operation]: parseOrText(text) };
    case 'method':
      return { method: { name: text.trim() } };
    case 'message':
      return { message: { body: parseOrText(text) } };
    case 'firmware':
      return { firmware: { artifact, version: text.trim() } };
    default:
      return { status: operation };
  }
}

const ids = (shown: string[], total: number) => shown.slice(0, IDS_SHOWN).join(', ') + (total > IDS_SHOWN ? ' …' : '');

const Targets = ({ dryRun: { addressed, unreachable_now, sample, unknown, unknown_count } }: { dryRun: JobDryRun }) => (
  <>
    <strong>{plural(addressed, 'device')}</strong>
    {addressed > 0 && `, ${count(unreachable_now)} of them offline: ${ids(sample, addressed)}`}
    {unknown_count > 0 && `. ${count(unknown_count)} not registered: ${ids(unknown, unknown_count)}`}
  </>
);

export function NewJob() {
  const [linkedFilter, setLinkedFilter] = useQueryParam('where');
  const draft = useDraft(linkedFilter);
  const devices = splitList(useQueryParam('devices')[0]);
  const [artifact, setArtifact] = useQueryParam('artifact');
  const [operation, setOperation] = useState<Operation>(artifact ? 'firmware' : 'desired');
  const isFirmware = operation === 'firmware';
  const images = useQuery<Page<Artifact>>(isFirmware ? { path: '/api/v1/artifacts' } : null).body?.items ?? [];
  const [text, setText] = useState('');
  const [name, setName] = useState('');
  const [hasCanary, setCanary] = useState(true);
  const [confirmation, setConfirmation] = useState<Confirmation>();

  const { label, field, example } = OPERATIONS[operation];
  const where = draft[0].trim();
  // An empty filter selects nothing; all devices are `TRUE`.
  const hasTarget = devices.length > 0 || where !== '';
  const isComplete = hasTarget && (!field || text.trim() !== '') && (!isFirmware || artifact !== '');
  const target = devices.length > 0 ? { devices } : where ? { where } : {};
  const body = { name: name.trim() || (isFirmware ? `${label} ${text.trim()}` : label), ...target, do: operationBody(operation, text, artifact), ...(hasCanary && CANARY) };
  const apiRequest: ApiRequest = { method: 'POST', path: PATH, body };

  const isSettled = useDebounced(where) === where;
  const preview = useQuery<JobDryRun>(hasTarget && isSettled ? { ...DRY_RUN, body: { ...PREVIEW, ...target } } : null);

  // Counts again: the preview may be old, or not finished.
  const review = useAction(async () => {
    rejectRounded(body);
    const { body: dryRun } = await request<JobDryRun>({ ...DRY_RUN, body });
    if (dryRun.addressed === 0) throw new Error('No devices match.');
    setConfirmation({
      label: `Start on ${plural(dryRun.addressed, 'device')}`,
      text: (
        <>
          This job will <strong>{label}</strong> {field && <code>{text.trim()}</code>}
          {isFirmware && ` from ${images.find((image) => image.artifact === artifact)?.name ?? artifact}`}
          {devices.length === 0 && (
            <>
              {' '}
              where <code>{where}</code>
            </>
          )}
          .
          <br />
          <Targets dryRun={dryRun} />
          <br />
          {hasCanary ? `${CANARY_LABEL}.` : 'The job runs on all devices concurrently, with no failure threshold.'}
        </>
      ),
      action: async () => replace(to(['jobs', (await request<Job>(apiRequest)).body.id])),
    });
  });
  return (
    <View title="New job" apiRequest={apiRequest} command={`holdfast job run - <<< ${shellQuote(JSON.stringify(body))}`}>
      {devices.length > 0 ? (
        <p>Selected: {ids(devices, devices.length)}</p>
      ) : (
        <DeviceFilter value={linkedFilter} set={setLinkedFilter} draft={draft} isLive />
      )}
      {!hasTarget && (
        <Empty>
          Enter a filter. <code>TRUE</code> selects all devices.
        </Empty>
      )}
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault();
          void review.run();
        }}
      >
        <Select
          label="Operation"
          value={operation}
          options={Object.entries(OPERATIONS).map(([value, { label }]) => [value, label] as const)}
          set={(value) => setOperation(value as Operation)}
        />
        {isFirmware && <p><Select label="Image" value={artifact} options={[['', 'Select …'], ...images.map((image) => [image.artifact, image.name] as const)]} set={setArtifact} /></p>}
        {field && (
          <Field label={field} hint={`For example ${example}`}>
            <textarea rows={operation === 'method' || isFirmware ? 1 : 4} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} required />
          </Field>
        )}
        <Field label="Name" hint="Shown in the list of jobs">
          <input value={name} onChange={(event) => setName(event.target.value)} />
        </Field>
        <label>
          <input type="checkbox" checked={hasCanary} onChange={(event) => setCanary(event.target.checked)} /> {CANARY_LABEL}
        </label>
        <p role="status">{preview.body && <Targets dryRun={preview.body} />}</p>
        <ErrorMessage problem={preview.problem ?? review.problem} />
        <footer>
          <button className="main" disabled={review.isBusy || !isComplete}>
            Start
          </button>
        </footer>
      </form>
      {confirmation && <ConfirmDialog {...confirmation} close={() => setConfirmation(undefined)} />}
    </View>
  );
}
