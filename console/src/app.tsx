/** The application shell: session, navigation, routing and the connection banner. */

import { useEffect, useState } from 'react';

import { Problem, request, signOutListeners } from './api/client';
import { useQuery } from './api/hooks';
import type { Cluster as ClusterStatus, Page, Session, Tenant } from './api/types';
import { consoles } from './consoles';
import { clock } from './format';
import { Access } from './pages/access';
import { Alarms, AlarmView } from './pages/alarms';
import { Archive } from './pages/archive';
import { Audit } from './pages/audit';
import { Backups } from './pages/backups';
import { Edges } from './pages/edges';
import { Models } from './pages/models';
import { Slos } from './pages/slos';
import { Usage } from './pages/usage';
import { Security } from './pages/security';
import { Regions } from './pages/regions';
import { Cluster } from './pages/cluster';
import { Device } from './pages/device';
import { Devices } from './pages/devices';
import { Drills } from './pages/drills';
import { RunView } from './pages/drills/run';
import { Erasures, ErasureView } from './pages/erasures';
import { Home } from './pages/home';
import { Jobs, JobView } from './pages/jobs';
import { NewJob } from './pages/new-job';
import { Routes, RouteView } from './pages/routes';
import { Rules, RuleView } from './pages/rules';
import { Sql } from './pages/sql';
import { tenant, to, useRoute } from './route';
import { SessionProvider, usePermissions, useSession } from './session';
import { signIn, SignIn } from './signin';
import { Select } from './ui/basics';

const VIEWS = [
  { path: '', label: 'Home', needs: 'devices:read' },
  { path: 'devices', label: 'Devices', needs: 'devices:read' },
  { path: 'models', label: 'Models', needs: 'devices:read' },
  { path: 'jobs', label: 'Jobs', needs: 'devices:read' },
  { path: 'alarms', label: 'Alarms', needs: 'devices:read' },
  { path: 'rules', label: 'Rules', needs: 'devices:read' },
  { path: 'usage', label: 'Usage', needs: 'devices:read' },
  { path: 'slos', label: 'SLOs', needs: 'devices:read' },
  { path: 'routes', label: 'Routes', needs: 'devices:read' },
  { path: 'sql', label: 'SQL', needs: 'devices:read' },
  { path: 'archive', label: 'Archive', needs: 'devices:read' },
  { path: 'edges', label: 'Edges', needs: 'devices:read' },
  { path: 'security', label: 'Security', needs: 'devices:read' },
  { path: 'cluster', label: 'Cluster', needs: 'cluster:read' },
  { path: 'regions', label: 'Regions', needs: 'cluster:read' },
  { path: 'drills', label: 'Drills', needs: 'cluster:read' },
  { path: 'access', label: 'Access', needs: 'tokens:read' },
  { path: 'audit', label: 'Audit', needs: 'audit:read' },
  { path: 'erasures', label: 'Erasures', needs: 'data:erase' },
  { path: 'backups', label: 'Backups', needs: 'backup:read' },
];

type State = { session: Session } | { reason: string } | 'loading';

const LINK = 'sign-in';
const LINK_EXPIRED = 'This link has expired or was already used. Sign in with a token, or request a new link.';

/** Loads the session. The one-time code of a sign-in link is first removed from the URL, so that it cannot be copied. */
async function loadSession(): Promise<State> {
  const [, code] = new RegExp(`^#/${LINK}/([\\w-]+)`).exec(location.hash) ?? [];
  if (code) history.replaceState(null, '', '#/');
  try {
    if (code) await signIn(code);
    return { session: (await request<Session>({ path: '/api/v1/session' })).body };
  } catch (error) {
    if (error instanceof Problem && error.status === 401) return { reason: code ? LINK_EXPIRED : '' };
    return { reason: error instanceof Error ? error.message : String(error) };
  }
}

export function App() {
  const [state, setState] = useState<State>('loading');
  const reload = () => void loadSession().then(setState);
  useEffect(() => {
    reload();
    const out = () => setState((state) => (typeof state === 'object' && 'session' in state ? { reason: 'Your session has ended.' } : state));
    signOutListeners.add(out);
    addEventListener('hashchange', linked);
    return () => {
      signOutListeners.delete(out);
      removeEventListener('hashchange', linked);
    };
    function linked() {
      if (location.hash.startsWith(`#/${LINK}/`)) reload();
    }
  }, []);
  if (state === 'loading') return null;
  if ('reason' in state) return <SignIn reason={state.reason} done={reload} />;
  const signOut = () => void request({ method: 'DELETE', path: '/api/v1/session' }).finally(() => setState({ reason: '' }));
  return (
    <SessionProvider session={state.session}>
      <Layout signOut={signOut} />
    </SessionProvider>
  );
}

function Layout({ signOut }: { signOut: () => void }) {
  const { parts } = useRoute();
  const session = useSession();
  const can = usePermissions();
  const views = VIEWS.filter(({ needs }) => can(needs));
  const currentPath = parts[0] ?? '';
  const selectedTenant = tenant();
  useEffect(() => {
    const label = VIEWS.find(({ path }) => path === currentPath)?.label ?? 'Holdfast';
    document.title = [parts.slice(1).join(' '), label, 'Holdfast'].filter(Boolean).join(' · ');
  });
  return (
    <>
      <a className="skip" href="#main" onClick={(event) => {
        event.preventDefault();
        document.querySelector<HTMLElement>('main h1')?.focus();
      }}>
        Skip to content
      </a>
      <nav className="views" aria-label="Views">
        <strong>Holdfast</strong>
        <ul>
          {views.map(({ path, label }) => (
            <li key={path}>
              <a href={to([path])} aria-current={path === currentPath ? 'page' : undefined}>
                {label}
              </a>
            </li>
          ))}
        </ul>
        <footer>
          {can('tenants:read') && !session.tenant && (
            <Tenants value={selectedTenant} set={(name) => location.assign(to([currentPath], { tenant: name }))} />
          )}
          <small>
            {session.name || session.who}
            {session.role && `, ${session.role}`}
          </small>
          <button type="button" className="quiet" onClick={signOut}>
            Sign out
          </button>
        </footer>
      </nav>
      <div className="page">
        <ConnectionBanner />
        {/* The key remounts the view when the tenant or the resource changes. */}
        <main id="main" key={`${selectedTenant}/${parts.join('/')}`}>
          <View parts={parts} />
        </main>
      </div>
    </>
  );
}

function View({ parts: [view = '', id] }: { parts: string[] }) {
  const can = usePermissions();
  const needs = VIEWS.find(({ path }) => path === view)?.needs;
  if (!needs) return <NotFound />;
  if (!can(needs)) return <p className="error">This page requires the {needs} permission.</p>;
  switch (view) {
    case 'devices':
      return id ? <Device id={id} /> : <Devices />;
    case 'jobs':
      if (id === 'new') return can('twins:write') ? <NewJob /> : <p className="error">Creating a job requires the twins:write permission.</p>;
      return id ? <JobView id={id} /> : <Jobs />;
    case 'alarms':
      return id ? <AlarmView id={id} /> : <Alarms />;
    case 'rules':
      return id ? <RuleView name={id} /> : <Rules />;
    case 'routes':
      return id ? <RouteView name={id} /> : <Routes />;
    case 'sql':
      return <Sql />;
    case 'archive':
      return <Archive />;
    case 'erasures':
      return id ? <ErasureView id={id} /> : <Erasures />;
    case 'cluster':
      return <Cluster />;
    case 'drills':
      return id ? <RunView id={id} /> : <Drills />;
    case 'access':
      return <Access />;
    case 'audit':
      return <Audit />;
    case 'security':
      return <Security />;
    case 'edges':
      return <Edges />;
    case 'models':
      return <Models />;
    case 'usage':
      return <Usage />;
    case 'slos':
      return <Slos />;
    case 'regions':
      return <Regions />;
    case 'backups':
      return <Backups />;
    default:
      return <Home />;
  }
}

const NotFound = () => (
  <p className="error">
    Page not found. <a href={to([])}>Home</a>
  </p>
);

function Tenants({ value, set }: { value: string; set: (name: string) => void }) {
  const { body } = useQuery<Page<Tenant>>({ path: '/api/v1/tenants' }, 15_000);
  const names = [...new Set([...(body?.items ?? []).map(({ name }) => name), value || 'default'])];
  if (names.length < 2) return null;
  return (
    <Select
      label="Tenant"
      value={value || 'default'}
      options={names.map((name) => [name, name] as const)}
      set={(name) => set(name === 'default' ? '' : name)}
    />
  );
}

const HEARTBEAT_MS = 3_000;

/** Shown while this node is unreachable. Links to the same view on the other nodes. */
function ConnectionBanner() {
  const can = usePermissions();
  const heartbeat = useQuery<Session>({ path: '/api/v1/session' }, HEARTBEAT_MS);
  const cluster = useQuery<ClusterStatus>(can('cluster:read') ? { path: '/api/v1/cluster' } : null, 30_000);
  if (heartbeat.problem?.kind !== 'unreachable') return null;
  const others = cluster.body ? consoles(cluster.body).filter(({ id }) => id !== cluster.body?.answered_by) : [];
  return (
    <div className="unreachable" role="alert">
      <strong>The node that serves this page is not responding.</strong> Last updated at{' '}
      {clock(heartbeat.at)}. Updates resume automatically when the node recovers.
      {others.length > 0 && (
        <>
          {' '}
          Open this page on another node:{' '}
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
