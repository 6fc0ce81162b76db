/** One alarm: its values, their chart, its history and its actions. */

import { useState } from 'react';

import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Alarm } from '../../api/types';
import { actorName, short } from '../../format';
import { replace, to } from '../../route';
import { usePermissions } from '../../session';
import { useTimeRange } from '../../time-range';
import { Badge, Field, FormDialog, formValue, Panel, PropertyList, RelativeTime, View } from '../../ui/basics';
import { TimePicker } from '../../ui/time-picker';
import { AlarmCharts, rangeCovering } from './chart';
import { alarmState, ruleLink, severityTone } from './model';

const DIALOGS = {
  acknowledge: { title: 'Acknowledge alarm', button: 'Acknowledge' },
  snooze: { title: 'Snooze notifications', button: 'Snooze' },
  clear: { title: 'Clear alarm', button: 'Clear alarm' },
};

export function AlarmView({ id }: { id: string }) {
  const can = usePermissions();
  const [dialogKind, setDialogKind] = useState<keyof typeof DIALOGS>();
  const path = `/api/v1/alarms/${encodeURIComponent(id)}`;
  const { body: alarm, problem, refresh } = useQuery<Alarm>({ path }, 3_000);
  const close = () => {
    setDialogKind(undefined);
    refresh();
  };
  const isOpen = alarm && alarm.state !== 'cleared';
  const range = useTimeRange(rangeCovering(alarm));
  return (
    <View
      title={alarm ? `${alarm.rule} on ${alarm.group ?? alarm.device}` : id}
      headerActions={alarm && <Badge tone={isOpen ? severityTone(alarm.severity) : 'good'}>{alarmState(alarm)}</Badge>}
      tools={<TimePicker range={range} />}
      apiRequest={{ path }}
      command="holdfast alarm list"
      problem={problem}
    >
      {alarm && (
        <>
          <PropertyList
            properties={[
              ['Severity', alarm.severity],
              ['Rule', <a key="rule" href={ruleLink(alarm.rule)}>{alarm.rule}</a>],
              ['Source', alarm.group ?? <a key="device" href={to(['devices', alarm.device])}>{alarm.device}</a>],
              ['Since', <RelativeTime key="since" at={alarm.since} />],
              ...Object.entries(alarm.values).map(([name, value]): [string, string] => [name, short(value)]),
              ...(alarm.snoozed_until ? [['Snooze ends', <RelativeTime key="until" at={alarm.snoozed_until} />] as [string, React.ReactNode]] : []),
            ]}
          />
          {can('twins:write') && isOpen && (
            <p className="bar">
              <button type="button" className="main" onClick={() => setDialogKind('acknowledge')}>
                Acknowledge
              </button>
              <button type="button" onClick={() => setDialogKind('snooze')}>
                Snooze
              </button>
              <button type="button" onClick={() => setDialogKind('clear')}>
                Clear
              </button>
            </p>
          )}
          <AlarmCharts rule={alarm.rule} alarms={[alarm]} range={range} chartsMax={4} />
          <Panel title="History">
            <ol className="timeline">
              {alarm.steps.toReversed().map((step) => (
                <li key={`${step.at} ${step.change}`}>
                  <RelativeTime at={step.at} /> {step.change}
                  {step.by && ` by ${actorName(step.by)}`}
                  {step.note && `: ${step.note}`}
                </li>
              ))}
            </ol>
          </Panel>
        </>
      )}
      {dialogKind && (
        <FormDialog
          title={DIALOGS[dialogKind].title}
          submitLabel={DIALOGS[dialogKind].button}
          close={close}
          action={async (data) => {
            const body = { note: formValue(data, 'note'), ...(dialogKind === 'snooze' && { until: formValue(data, 'until') }) };
            await request({ method: 'POST', path: `${path}/${dialogKind}`, body });
            // Only open alarms have a page.
            if (dialogKind === 'clear') replace(to(['alarms']));
          }}
        >
          {dialogKind === 'clear' && (
            <p>
              Clearing {id} notifies its destinations and runs the actions in <code>after</code>. If the condition
              persists, the rule raises a new alarm.
            </p>
          )}
          {dialogKind === 'snooze' && (
            <Field label="Duration" hint="30m, 2h, 1d">
              <input name="until" defaultValue="2h" required />
            </Field>
          )}
          <Field label="Note">
            <input name="note" placeholder="Investigating" />
          </Field>
        </FormDialog>
      )}
    </View>
  );
}
