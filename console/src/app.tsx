/** The page around all views: who looks, where they can go, and whether the node behind it still answers. */

import { useEffect, useState } from 'react';

import { ask, Problem, signedOut } from './api/ask';
import { useAsk } from './api/hooks';
import type { Cluster as Known, Page, Session, Tenant } from './api/types';
import { consoles } from './consoles';
import { clock } from './format';
import { Access } from './pages/access';
import { Alarms, AlarmView } from './pages/alarms';
import { Audit } from './pages/audit';
import { Backups } from './pages/backups';
import { Cluster } from './pages/cluster';
import { Device } from './pages/device';
import { Devices } from './pages/devices';
import { Drills } from './pages/drills';
import { RunView } from './pages/drills/run';
import { Home } from './pages/home';
import { Jobs, JobView } from './pages/jobs';
import { NewJob } from './pages/new-job';
import { Routes, RouteView } from './pages/routes';
import { Rules, RuleView } from './pages/rules';
import { tenant, to, useRoute } from './route';
import { SessionOf, useMay, useSession } from './session';
import { signIn, SignIn } from './signin';
import { Choice } from './ui/basics';

const VIEWS = [
  { path: '', label: 'Home', needs: 'devices:read' },
  { path: 'devices', label: 'Devices', needs: 'devices:read' },
  { path: 'jobs', label: 'Jobs', needs: 'devices:read' },
  { path: 'alarms', label: 'Alarms', needs: 'devices:read' },
  { path: 'rules', label: 'Rules', needs: 'devices:read' },
  { path: 'routes', label: 'Routes', needs: 'devices:read' },
  { path: 'cluster', label: 'Cluster', needs: 'cluster:read' },
  { path: 'drills', label: 'Drills', needs: 'cluster:read' },
  { path: 'access', label: 'Access', needs: 'tokens:read' },
  { path: 'audit', label: 'Audit', needs: 'audit:read' },
  { path: 'backups', label: 'Backups', needs: 'backup:read' },
];

type State = { session: Session } | { why: string } | 'looking';

const LINK = 'sign-in';
const OVER = 'This link has been used, or has ended. Sign in with a token, or ask for another link.';

/** A link signs in once: its code goes before anybody can copy the address. */
async function begin(): Promise<State> {
  const [, code] = new RegExp(`^#/${LINK}/([\\w-]+)`).exec(location.hash) ?? [];
  if (code) history.replaceState(null, '', '#/');
  try {
    if (code) await signIn(code);
    return { session: (await ask<Session>({ path: '/api/v1/session' })).body };
  } catch (error) {
    if (error instanceof Problem && error.status === 401) return { why: code ? OVER : '' };
    return { why: error instanceof Error ? error.message : String(error) };
  }
}

export function App() {
  const [state, setState] = useState<State>('looking');
  const look = () => void begin().then(setState);
  useEffect(() => {
    look();
    const out = () => setState((state) => (typeof state === 'object' && 'session' in state ? { why: 'Your session has ended.' } : state));
    signedOut.add(out);
    addEventListener('hashchange', linked);
    return () => {
      signedOut.delete(out);
      removeEventListener('hashchange', linked);
    };
    function linked() {
      if (location.hash.startsWith(`#/${LINK}/`)) look();
    }
  }, []);
  if (state === 'looking') return null;
  if ('why' in state) return <SignIn why={state.why} done={look} />;
  const leave = () => void ask({ method: 'DELETE', path: '/api/v1/session' }).finally(() => setState({ why: '' }));
  return (
    <SessionOf session={state.session}>
      <Frame leave={leave} />
    </SessionOf>
  );
}

function Frame({ leave }: { leave: () => void }) {
  const { parts } = useRoute();
  const session = useSession();
  const may = useMay();
  const views = VIEWS.filter(({ needs }) => may(needs));
  const here = parts[0] ?? '';
  const chosen = tenant();
  useEffect(() => {
    const label = VIEWS.find(({ path }) => path === here)?.label ?? 'Holdfast';
    document.title = [parts.slice(1).join(' '), label, 'Holdfast'].filter(Boolean).join(' · ');
  });
  return (
    <>
      <a className="skip" href="#main" onClick={(event) => {
        event.preventDefault();
        document.querySelector<HTMLElement>('main h1')?.focus();
      }}>
        To the content
      </a>
      <nav className="views" aria-label="Views">
        <strong>Holdfast</strong>
        <ul>
          {views.map(({ path, label }) => (
            <li key={path}>
              <a href={to([path])} aria-current={path === here ? 'page' : undefined}>
                {label}
              </a>
            </li>
          ))}
        </ul>
        <footer>
          {may('tenants:read') && !session.tenant && (
            <Tenants value={chosen} set={(name) => location.assign(to([here], { tenant: name }))} />
          )}
          <small>
            {session.name || session.who}
            {session.role && `, ${session.role}`}
          </small>
          <button type="button" className="quiet" onClick={leave}>
            Sign out
          </button>
        </footer>
      </nav>
      <div className="page">
        <Away />
        {/* Anew for another tenant, and for another thing of the same kind. */}
        <main id="main" key={`${chosen}/${parts.join('/')}`}>
          <View parts={parts} />
        </main>
      </div>
    </>
  );
}

function View({ parts: [view = '', id] }: { parts: string[] }) {
  const may = useMay();
  const needs = VIEWS.find(({ path }) => path === view)?.needs;
  if (!needs) return <Nothing />;
  if (!may(needs)) return <p className="trouble">Your token does not let you see this: it needs {needs}.</p>;
  switch (view) {
    case 'devices':
      return id ? <Device id={id} /> : <Devices />;
    case 'jobs':
      if (id === 'new') return may('twins:write') ? <NewJob /> : <p className="trouble">Creating a job needs the permission twins:write.</p>;
      return id ? <JobView id={id} /> : <Jobs />;
    case 'alarms':
      return id ? <AlarmView id={id} /> : <Alarms />;
    case 'rules':
      return id ? <RuleView name={id} /> : <Rules />;
    case 'routes':
      return id ? <RouteView name={id} /> : <Routes />;
    case 'cluster':
      return <Cluster />;
    case 'drills':
      return id ? <RunView id={id} /> : <Drills />;
    case 'access':
      return <Access />;
    case 'audit':
      return <Audit />;
    case 'backups':
      return <Backups />;
    default:
      return <Home />;
  }
}

const Nothing = () => (
  <p className="trouble">
    There is no such view. <a href={to([])}>Home</a>
  </p>
);

function Tenants({ value, set }: { value: string; set: (name: string) => void }) {
  const { body } = useAsk<Page<Tenant>>({ path: '/api/v1/tenants' }, 15_000);
  const names = [...new Set([...(body?.items ?? []).map(({ name }) => name), value || 'default'])];
  if (names.length < 2) return null;
  return (
    <Choice
      label="Tenant"
      value={value || 'default'}
      among={names.map((name) => [name, name] as const)}
      set={(name) => set(name === 'default' ? '' : name)}
    />
  );
}

const BEAT_MS = 3_000;

/** The others go on serving: says where, and loses nothing of the view. */
function Away() {
  const may = useMay();
  const beat = useAsk<Session>({ path: '/api/v1/session' }, BEAT_MS);
  const cluster = useAsk<Known>(may('cluster:read') ? { path: '/api/v1/cluster' } : null, 30_000);
  if (beat.problem?.kind !== 'away') return null;
  const others = cluster.body ? consoles(cluster.body).filter(({ id }) => id !== cluster.body?.answered_by) : [];
  return (
    <div className="away" role="alert">
      <strong>The node that sends you this page does not answer.</strong> What you see is from{' '}
      {clock(beat.at)}; it goes on by itself when the node is back.
      {others.length > 0 && (
        <>
          {' '}
          Others serve meanwhile:{' '}
          {others.map((node) => (
            <a key={node.id} href={`${node.origin}/${location.hash}`}>
              node {node.id}
            </a>
          ))}
        </>
      )}
    </div>
  );
}
