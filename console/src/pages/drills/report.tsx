/** The report of a drill or of a load test. */

import { useState } from 'react';

import type { Report } from '../../api/types';
import { count, number } from '../../format';
import type { Tone } from '../../ui/basics';
import { Badge, Field, Panel, PropertyList } from '../../ui/basics';
import { Table } from '../../ui/table';

const TONES = { yes: 'good', no: 'bad' } as const;
const VERDICTS: Record<string, Tone> = { pass: 'good', harness_failure: 'warn' };
const HOLDS: Record<string, string> = { yes: 'holds', no: 'violated' };

export const Verdict = ({ verdict }: { verdict: string }) => (
  <Badge tone={VERDICTS[verdict] ?? 'bad'}>{verdict.replaceAll('_', ' ')}</Badge>
);

/** Sort order: violated invariants, those that hold, those not checked. */
const weight = (holds: string) => (holds === 'no' ? 0 : holds === 'yes' ? 1 : 2);

const seconds = (us: number | null | undefined) => (typeof us === 'number' ? `${(us / 1e6).toFixed(1)} s` : '–');

/** Opens a report file in the browser without uploading it. */
export function ReportFileViewer() {
  const [report, setReport] = useState<Report>();
  const [parseError, setParseError] = useState('');
  const open = async (file: File | undefined) => {
    if (!file) return;
    try {
      const read = JSON.parse(await file.text()) as Partial<Report>;
      if (!read.verdict || !(read.rulings ?? read.run)) throw new Error();
      setReport({ reasons: [], ...read } as Report);
      setParseError('');
    } catch {
      setReport(undefined);
      setParseError(`${file.name} is not a report. Open the result.json of a drill or the report.json of a load test.`);
    }
  };
  return (
    <Panel title="Open a report file">
      <Field label="result.json from holdfast chaos run, or report.json from holdfast sim run" hint="The file is not uploaded.">
        <input type="file" accept=".json" onChange={(event) => void open(event.target.files?.[0])} />
      </Field>
      {parseError && (
        <p className="error" role="alert">
          {parseError}
        </p>
      )}
      {report && <ReportView report={report} />}
    </Panel>
  );
}

/** A summary omits the tables that the full report has, except for violations. */
export function ReportView({ report, isSummary = false }: { report: Report; isSummary?: boolean }) {
  const { run, rulings, faults = [], latency_ms: latency } = report;
  const sent = report.sent ?? report.counts?.sent ?? 0;
  const acked = report.acknowledged ?? report.counts?.acked ?? 0;
  return (
    <article aria-label="Report">
      <h3>
        {report.title ?? (run?.description || run?.name)}{' '}
        <Verdict verdict={report.verdict} />
      </h3>
      <p>{report.teaches}</p>
      <PropertyList
        properties={[
          ['Acknowledged', `${count(acked)} of ${count(sent)} sent`],
          ...(report.audit ? [['Lost', count(report.audit.lost.messages)] as [string, string]] : []),
          ...(latency ? [['p50 latency', `${number(latency.p50)} ms`], ['p99 latency', `${number(latency.p99)} ms`]] as [string, string][] : []),
        ]}
      />
      <ul>
        {report.reasons.map((reason) => (
          <li key={reason}>{reason}</li>
        ))}
      </ul>
      {!isSummary && faults.length > 0 && (
        <Table
          label="Injected faults"
          isProse
          rows={faults}
          id={({ id }) => id}
          empty=""
          columns={[
            { title: 'Start', cell: ({ from_us }) => seconds(from_us), isNumeric: true },
            { title: 'Fault', cell: ({ kind }) => kind },
            { title: 'Nodes', cell: ({ nodes }) => nodes.join(', ') || '–' },
            { title: 'Outcome', cell: ({ outcome, why }) => (outcome === 'installed' ? outcome : `${outcome}: ${why}`) },
            { title: 'Recovery time', cell: ({ measured }) => seconds(measured?.recover_us), isNumeric: true },
          ]}
        />
      )}
      {rulings?.some(({ holds }) => !isSummary || holds === 'no') && (
        <Table
          isProse
          label="Invariant results"
          rows={rulings.filter(({ holds }) => !isSummary || holds === 'no').toSorted((a, b) => weight(a.holds) - weight(b.holds))}
          id={({ invariant }) => invariant}
          empty=""
          columns={[
            {
              title: 'Result',
              cell: ({ holds }) => <Badge tone={holds in TONES ? TONES[holds as keyof typeof TONES] : 'plain'}>{HOLDS[holds] ?? 'not checked'}</Badge>,
            },
            {
              title: 'Invariant',
              cell: ({ sentence, evidence }) => (
                <>
                  {sentence}
                  <br />
                  <small>{evidence}</small>
                </>
              ),
            },
          ]}
        />
      )}
      {report.rerun && (
        <p>
          To reproduce: <code>{report.rerun}</code>
        </p>
      )}
    </article>
  );
}
