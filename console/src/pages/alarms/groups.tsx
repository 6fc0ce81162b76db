/** Alarms in groups, with a selection that is acknowledged in bulk. */

import { ChevronDown, ChevronRight } from 'lucide-react';
import type { ReactNode } from 'react';
import { useState } from 'react';

import { request } from '../../api/client';
import { asProblem } from '../../api/hooks';
import type { Alarm } from '../../api/types';
import { count, plural } from '../../format';
import { to } from '../../route';
import { usePermissions } from '../../session';
import type { TimeRange } from '../../time-range';
import { Badge, Empty, Field, FormDialog, formValue, IconButton } from '../../ui/basics';
import { AlarmCharts } from './chart';
import { byUrgency, needsAttention, severityTone } from './model';
import { AlarmTable } from './table';

const GROUPS_MAX = 200;
const GROUPS_OPEN = 6;
const CONCURRENCY = 4;

const source = ({ group, device }: Alarm) => group ?? device;
/** An alarm that is raised again is a new one, and is not selected. */
const occurrence = ({ id, number }: Alarm) => `${id} ${number}`;

/** Stops at the first failure. An alarm that has cleared meanwhile is no failure. */
async function acknowledge(alarms: Alarm[], note: string): Promise<void> {
  for (let done = 0; done < alarms.length; done += CONCURRENCY) {
    const requests = alarms.slice(done, done + CONCURRENCY).map(({ id }) => request({ method: 'POST', path: `/api/v1/alarms/${encodeURIComponent(id)}/acknowledge`, body: { note } }));
    const failures = (await Promise.allSettled(requests)).flatMap((result) => (result.status === 'rejected' ? asProblem(result.reason) : []));
    const failure = failures.find(({ status }) => status !== 404);
    if (failure) throw new Error(`Failed after ${count(done)} of ${plural(alarms.length, 'alarm')}: ${failure.message}`);
  }
}

export function AlarmGroups({ alarms, by, range, refresh }: { alarms: Alarm[]; by: string; range: TimeRange; refresh: () => void }) {
  const canWrite = usePermissions()('twins:write');
  const [keys, setKeys] = useState<ReadonlySet<string>>(new Set());
  const [isConfirming, setConfirming] = useState(false);
  const selected = alarms.filter((alarm) => needsAttention(alarm) && keys.has(occurrence(alarm)));
  const groups = [...Map.groupBy(alarms.toSorted(byUrgency), (alarm) => (by === 'device' ? source(alarm) : by === 'severity' ? alarm.severity : alarm.rule))];
  const checkbox = (label: string, members: Alarm[]) => {
    const own = new Set(members.filter(needsAttention).map(occurrence));
    const isOn = own.size > 0 && [...own].every((key) => keys.has(key));
    const toggle = () => setKeys(new Set(isOn ? [...keys].filter((key) => !own.has(key)) : [...keys, ...own]));
    return canWrite && <input type="checkbox" aria-label={label} checked={isOn} disabled={own.size === 0} onChange={toggle} />;
  };
  const identity = (alarm: Alarm) => (
    <>
      {checkbox(`Select ${alarm.id}`, [alarm])}{' '}
      <a href={alarm.state === 'cleared' ? (alarm.group ? undefined : to(['devices', alarm.device], { show: 'telemetry' })) : to(['alarms', alarm.id])}>
        {by === 'rule' ? source(alarm) : `${alarm.rule} on ${source(alarm)}`}
      </a>
    </>
  );
  return (
    <>
      {canWrite && (
        <p className="bar">
          <label>{checkbox('Select all', alarms)} Select all</label>
          <button type="button" className="main" disabled={selected.length === 0} onClick={() => setConfirming(true)}>
            Acknowledge {selected.length > 0 ? plural(selected.length, 'alarm') : 'selected'}
          </button>
        </p>
      )}
      {groups.slice(0, GROUPS_MAX).map(([name, members], index) => (
        <Group key={name} name={name} alarms={members} isInitiallyOpen={index < GROUPS_OPEN} checkbox={checkbox(`Select group ${name}`, members)}>
          <AlarmTable rows={members} empty="" identity={{ title: 'Alarm', cell: identity }} />
          {by === 'rule' && <AlarmCharts rule={name} alarms={members} range={range} chartsMax={1} />}
        </Group>
      ))}
      {groups.length > GROUPS_MAX && <Empty>{count(groups.length - GROUPS_MAX)} less urgent groups are not shown. Group by rule, or narrow the filter.</Empty>}
      {isConfirming && (
        <FormDialog title={`Acknowledge ${plural(selected.length, 'alarm')}`} submitLabel="Acknowledge" close={() => setConfirming(false)} action={(data) => acknowledge(selected, formValue(data, 'note')).finally(refresh)}>
          <Field label="Note">
            <input name="note" placeholder="Investigating" />
          </Field>
        </FormDialog>
      )}
    </>
  );
}

function Group({ name, alarms, isInitiallyOpen, checkbox, children }: { name: string; alarms: Alarm[]; isInitiallyOpen: boolean; checkbox: ReactNode; children: ReactNode }) {
  const [isOpen, setOpen] = useState(isInitiallyOpen);
  const severity = alarms[0]?.severity ?? '';
  return (
    <section className="panel alarm-group" aria-label={name}>
      <header>
        {checkbox}
        <Badge tone={severityTone(severity)}>{severity}</Badge>
        <h2>{name}</h2>
        <small>
          {plural(alarms.length, 'alarm')}, {count(alarms.filter(needsAttention).length)} unacknowledged
        </small>
        <IconButton icon={isOpen ? ChevronDown : ChevronRight} label={`${isOpen ? 'Collapse' : 'Expand'} ${name}`} action={() => setOpen(!isOpen)} />
      </header>
      {isOpen && <div className="columns wide">{children}</div>}
    </section>
  );
}
