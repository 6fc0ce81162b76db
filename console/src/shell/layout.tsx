/** The frame of every page: navigation, top bar and the connection banner. */

import { LogOut, Menu } from 'lucide-react';
import type { ReactNode } from 'react';
import { Component, useEffect, useState } from 'react';

import { useQuery } from '../api/hooks';
import type { Cluster as ClusterStatus, Page, Session, Tenant } from '../api/types';
import { consoles } from '../consoles';
import { actorName, clock } from '../format';
import { tenant, to, useRoute } from '../route';
import { useImplicitTenant, usePermissions, useSession } from '../session';
import { IconButton, Placeholder, Select } from '../ui/basics';
import { Logo } from './logo';
import { GlobalSearch } from './search';
import { Permitted, VIEWS } from './views';

export function Layout({ signOut }: { signOut: () => void }) {
  const [path = '', ...segments] = useRoute().parts;
  const session = useSession();
  const [isMenuOpen, setMenuOpen] = useState(false);
  const view = VIEWS.find((view) => view.path === path);
  useEffect(() => {
    document.title = [segments.join(' '), view?.label, 'Holdfast'].filter(Boolean).join(' · ');
  });
  return (
    <>
      <a className="skip" href="#main" onClick={(event) => {
        event.preventDefault();
        document.querySelector<HTMLElement>('main h1')?.focus();
      }}>
        Skip to content
      </a>
      <div className="sidebar">
        <nav className={isMenuOpen ? 'views open' : 'views'} aria-label="Views">
          <header>
            <Logo />
            <button type="button" className="icon" aria-label="Menu" aria-expanded={isMenuOpen} onClick={() => setMenuOpen(!isMenuOpen)}>
              <Menu />
            </button>
          </header>
          <Navigation current={path} onSelect={() => setMenuOpen(false)} />
        </nav>
      </div>
      <div>
        <header className="topbar">
          <span className="context" title={`Holdfast ${session.version}`}>
            Cluster <b>{session.cluster}</b>
          </span>
          <TenantSelector path={path} />
          <GlobalSearch />
          <span className="context user">
            <b>{actorName(session.name || session.who)}</b> {session.role?.replace('auditor', 'viewer')}
          </span>
          <IconButton icon={LogOut} label="Sign out" action={signOut} />
        </header>
        <div className="page">
          <ConnectionBanner />
          {/* The key remounts the view when the tenant or the resource changes. */}
          <main id="main" key={[tenant(), path, ...segments].join('/')}>
            <ErrorBoundary>
              {view ? <Permitted needs={view.needs}>{view.render(...segments)}</Permitted> : <Placeholder>Page not found.</Placeholder>}
            </ErrorBoundary>
          </main>
        </div>
      </div>
    </>
  );
}

function Navigation({ current, onSelect }: { current: string; onSelect: () => void }) {
  const can = usePermissions();
  const groups = Map.groupBy(VIEWS.filter(({ needs }) => can(needs)), ({ group }) => group);
  return [...groups].map(([group, views]) => (
    <div key={group}>
      <small>{group}</small>
      <ul>
        {views.map(({ path, label, icon: Icon }) => (
          <li key={path}>
            <a href={to([path])} aria-current={path === current ? 'page' : undefined} onClick={onSelect}>
              <Icon /> {label}
            </a>
          </li>
        ))}
      </ul>
    </div>
  ));
}

function TenantSelector({ path }: { path: string }) {
  const own = useSession().tenant;
  const { body } = useQuery<Page<Tenant>>(usePermissions()('tenants:read') && !own ? { path: '/api/v1/tenants' } : null, 15_000);
  const implicit = useImplicitTenant();
  const current = own ?? (tenant() || implicit);
  const names = [...new Set([...(body?.items ?? []).map(({ name }) => name), current])];
  const select = (name: string) => location.assign(to([path], { tenant: name === implicit ? '' : name }));
  return (
    <span className="context">
      {names.length > 1 ? <Select label="Tenant" value={current} options={names.map((name) => [name, name] as const)} set={select} /> : <>Tenant <b>{current}</b></>}
    </span>
  );
}

/** Keeps the navigation usable if a page fails to render. */
class ErrorBoundary extends Component<{ children: ReactNode }, { error?: string }> {
  override state: { error?: string } = {};

  static getDerivedStateFromError = (error: unknown) => ({ error: String(error) });

  override render() {
    return this.state.error ? <p className="error" role="alert">Failed to display this page: {this.state.error}</p> : this.props.children;
  }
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
