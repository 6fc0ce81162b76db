/** One panel of a dashboard, which runs its own query. */

import type { ReactNode } from 'react';

import { useSql } from '../../api/sql-queue';
import type { DashboardPanel } from '../../api/types';
import type { TimeRange } from '../../time-range';
import { ErrorMessage, LOADING, Panel, Placeholder } from '../../ui/basics';
import { QueryResultView } from '../sql/result';

export function PanelView({ panel, range, children }: { panel: DashboardPanel; range: TimeRange; children?: ReactNode }) {
  const { body, problem, isLoading } = useSql(panel.query, range);
  return (
    <div className={`dashboard-panel type-${panel.type}`} style={{ gridColumn: `span ${panel.width ?? (panel.type === 'single_value' ? 3 : 6)}` }}>
      <Panel title={panel.title}>
        <ErrorMessage problem={problem} />
        {isLoading && <Placeholder>{LOADING}</Placeholder>}
        {body && !problem && <QueryResultView result={body} panel={panel} range={/\$__time(Filter|From)/.test(panel.query) ? range : undefined} />}
        {children}
      </Panel>
    </div>
  );
}
