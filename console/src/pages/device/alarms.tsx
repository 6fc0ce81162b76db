/** The alarms of a device: the badges beside its name, the overview's list, and the tab. */

import type { QueryResult } from '../../api/hooks';
import { useQuery } from '../../api/hooks';
import type { Alarm, Device, Page } from '../../api/types';
import { plural } from '../../format';
import { to } from '../../route';
import { Badge, ErrorMessage, RelativeTime } from '../../ui/basics';
import { emptyText } from '../../ui/table';
import { alarmState, alarmValues, byUrgency, severityTone } from '../alarms/model';
import { AlarmTable } from '../alarms/table';

export type OpenAlarms = QueryResult<Page<Alarm>>;

const PATH = '/api/v1/alarms';
const POLL_MS = 3_000;
const CLEARED_POLL_MS = 15_000;

export const useOpenAlarms = (device: string | undefined): OpenAlarms => useQuery(device === undefined ? null : { path: PATH, query: { device, groups: true } }, POLL_MS);

/** A pending alarm has not been raised yet, and one in shadow mode only tests its rule. */
const isRaised = ({ state, shadow }: Alarm) => state !== 'pending' && !shadow;

/** Raised alarms first. */
const sorted = ({ body }: OpenAlarms) => (body?.items ?? []).toSorted((a, b) => Number(isRaised(b)) - Number(isRaised(a)) || byUrgency(a, b));

/** The most severe of the raised alarms, such as `2 critical alarms`. */
function headline(alarms: Alarm[]) {
  const raised = alarms.filter(isRaised);
  const severity = raised[0]?.severity;
  return severity === undefined ? undefined : { tone: severityTone(severity), text: plural(raised.filter((alarm) => alarm.severity === severity).length, `${severity} alarm`) };
}

/** The raised alarms of the device itself, the most severe first. */
export const ownAlarms = (alarms: OpenAlarms) => sorted(alarms).filter((alarm) => isRaised(alarm) && !alarm.group);

/** Green means that the device is connected and is known to have no open alarm. */
export function StatusBadges({ device, isCurrent, alarms }: { device: Device; isCurrent: boolean; alarms: OpenAlarms }) {
  const worst = headline(sorted(alarms));
  const isConnected = isCurrent && device.connection.state === 'connected';
  const isWell = isConnected && !alarms.problem && alarms.body?.items.length === 0;
  return (
    <>
      {worst && <Badge tone={worst.tone}>{worst.text}</Badge>}
      {alarms.problem && <Badge tone="warn">alarms unknown</Badge>}
      {device.status === 'disabled' && <Badge tone="warn">disabled</Badge>}
      <Badge tone={isWell ? 'good' : isConnected ? 'busy' : 'plain'}>{device.connection.state}</Badge>
    </>
  );
}

export function AlarmSummary({ id, alarms }: { id: string; alarms: OpenAlarms }) {
  const open = sorted(alarms);
  const { problem, isLoading } = alarms;
  const tone = headline(open)?.tone === 'bad' ? 'bad' : problem || open.length > 0 ? 'warn' : isLoading ? 'loading' : 'good';
  const sentence = problem ? 'The open alarms are unknown.' : isLoading ? 'Loading …' : open.length > 0 ? plural(open.length, 'open alarm') : 'No open alarms';
  return (
    <section className={`verdict device-alarms ${tone}`} aria-label="Open alarms">
      <header>
        <p className="sentence" role="status">{sentence}</p>
        <a href={to(['devices', id], { show: 'alarms' })}>History</a>
      </header>
      <ErrorMessage problem={problem} />
      <ul className="rows">
        {open.map((alarm) => (
          <li key={alarm.id}>
            <Badge tone={isRaised(alarm) ? severityTone(alarm.severity) : 'plain'}>{alarm.severity}</Badge>
            <span>
              <a href={to(['alarms', alarm.id])}>{alarm.rule}</a>{alarm.group && ` on the group ${alarm.group}`}, {alarmState(alarm)}{' '}
              <small>{alarmValues(alarm) && `(${alarmValues(alarm)})`}</small>
            </span>
            <RelativeTime at={alarm.since} />
          </li>
        ))}
      </ul>
    </section>
  );
}

export function AlarmHistory({ id, alarms }: { id: string; alarms: OpenAlarms }) {
  const cleared = useQuery<Page<Alarm>>({ path: PATH, query: { device: id, groups: true, state: 'cleared', from: '-30d' } }, CLEARED_POLL_MS);
  const state = { problem: alarms.problem ?? cleared.problem, isLoading: alarms.isLoading || cleared.isLoading };
  return (
    <>
      <ErrorMessage problem={state.problem} />
      <AlarmTable rows={[...sorted(alarms), ...(cleared.body?.items ?? [])]} empty={emptyText(state, 'There are no alarms in the last 30 days.')} />
    </>
  );
}
