/** The alarm list with its filters, and the state of notifications. */

import type { ApiRequest } from '../../api/client';
import { shellQuote } from '../../api/client';
import { SEVERITIES } from '../../api/counts';
import { usePages } from '../../api/pages';
import type { Alarm } from '../../api/types';
import { plural } from '../../format';
import { useQueryParam } from '../../route';
import { useTimeRange } from '../../time-range';
import { Placeholder, Select, View } from '../../ui/basics';
import { DeviceFilter, searchCondition } from '../../ui/device-filter';
import { emptyText } from '../../ui/table';
import { TimePicker } from '../../ui/time-picker';
import { Destinations } from '../destinations';
import { Deliveries } from './deliveries';
import { AlarmGroups } from './groups';

const GROUPINGS = ['rule', 'device', 'severity'].map((name) => [name, name] as const);
const STATES = [
  ['', 'open'],
  ['pending', 'pending'],
  ['active', 'active'],
  ['acknowledged', 'acknowledged'],
  ['snoozed', 'snoozed'],
  ['latched', 'latched'],
  ['cleared', 'cleared'],
] as const;
const SEVERITY_CHOICES = [['', 'any'] as const, ...SEVERITIES.map((severity) => [severity, severity] as const)];
const PAGE = 1_000;
const SPAN = '-30d';

export function Alarms() {
  const [state, setState] = useQueryParam('state');
  const [severity, setSeverity] = useQueryParam('severity');
  const [search, setWhere] = useQueryParam('where');
  const where = searchCondition(search);
  const [by, setBy] = useQueryParam('by', 'rule');
  const range = useTimeRange('-6h');
  const isCleared = state === 'cleared';
  const apiRequest: ApiRequest = {
    path: '/api/v1/alarms',
    query: { state, severity, where, limit: PAGE, from: isCleared ? SPAN : '' },
  };
  const command = [
    isCleared ? `holdfast alarm history --from ${SPAN}` : 'holdfast alarm list',
    state && !isCleared && `--state ${state}`,
    severity && `--severity ${severity}`,
    where && `--where ${shellQuote(where)}`,
  ];
  const alarms = usePages<Alarm>(apiRequest, isCleared ? undefined : 5_000);
  return (
    <View
      title="Alarms"
      tools={<TimePicker range={range} />}
      apiRequest={apiRequest}
      command={command.filter(Boolean).join(' ')}
      problem={alarms.problem}
    >
      <DeviceFilter key={search} value={search} set={setWhere} />
      <p className="bar">
        <Select label="State" value={state} options={STATES} set={setState} />
        <Select label="Severity" value={severity} options={SEVERITY_CHOICES} set={setSeverity} />
        <Select label="Group by" value={by} options={GROUPINGS} set={setBy} />
        <button type="button" onClick={alarms.refresh}>
          Refresh
        </button>
      </p>
      {isCleared && <p className="notice">Each device retains only its last 32 cleared alarms, over all rules, so older ones may be missing.</p>}
      {alarms.more && (
        <p className="notice">
          Only {plural(alarms.rows.length, 'alarm')} are loaded, in the order of device ids. Filter by severity to find the most urgent ones.{' '}
          <button type="button" onClick={alarms.more}>More</button>
        </p>
      )}
      {alarms.rows.length > 0 || alarms.more ? (
        <AlarmGroups alarms={alarms.rows} by={by} range={range} refresh={alarms.refresh} />
      ) : (
        <Placeholder>{emptyText(alarms, isCleared ? 'No alarms were cleared in the last 30 days.' : state || severity || where ? 'No open alarms match the filter.' : 'There are no open alarms.')}</Placeholder>
      )}
      <Deliveries />
      <Destinations />
    </View>
  );
}
