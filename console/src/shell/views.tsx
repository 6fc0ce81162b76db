/** The pages of the console, in the order and groups of the navigation. */

import type { LucideIcon } from 'lucide-react';
import { Bell, Boxes, Coins, Cpu, Database, DatabaseBackup, Eraser, FlaskConical, Globe, House, KeyRound, LayoutDashboard, ListChecks, Package, Plug, Router, Rows3, ScrollText, Server, Settings2, Shapes, ShieldCheck, SlidersHorizontal, Split, Target, Workflow } from 'lucide-react';
import type { ReactNode } from 'react';

import { Access } from '../pages/access';
import { Alarms } from '../pages/alarms';
import { AlarmView } from '../pages/alarms/detail';
import { Archive } from '../pages/archive';
import { Audit } from '../pages/audit';
import { Backups } from '../pages/backups';
import { Cluster } from '../pages/cluster';
import { Configurations } from '../pages/configurations';
import { ConsumerGroups } from '../pages/consumer-groups';
import { Dashboards } from '../pages/dashboards';
import { FleetDashboard } from '../pages/dashboards/fleet';
import { SavedDashboard } from '../pages/dashboards/saved';
import { Device } from '../pages/device';
import { Devices } from '../pages/devices';
import { Drills } from '../pages/drills';
import { RunView } from '../pages/drills/run';
import { Edges } from '../pages/edges';
import { Erasures, ErasureView } from '../pages/erasures';
import { Firmware } from '../pages/firmware';
import { Home } from '../pages/home';
import { Jobs, JobView } from '../pages/jobs';
import { Models } from '../pages/models';
import { NewJob } from '../pages/new-job';
import { Profiles, ProfileView } from '../pages/profiles';
import { Regions } from '../pages/regions';
import { Routes, RouteView } from '../pages/routes';
import { Rules, RuleView } from '../pages/rules';
import { Security } from '../pages/security';
import { Settings } from '../pages/settings';
import { Slos } from '../pages/slos';
import { Sql } from '../pages/sql';
import { Usage } from '../pages/usage';
import { usePermissions } from '../session';

interface ViewDefinition {
  group: string;
  path: string;
  label: string;
  icon: LucideIcon;
  needs: string;
  /** Receives the remaining segments of the path. */
  render: (...segments: (string | undefined)[]) => ReactNode;
}

export const VIEWS: ViewDefinition[] = [
  { group: 'Monitor', path: '', label: 'Home', icon: House, needs: 'devices:read', render: () => <Home /> },
  { group: 'Monitor', path: 'dashboards', label: 'Dashboards', icon: LayoutDashboard, needs: 'devices:read', render: (id, model) => (model ? <FleetDashboard model={model} /> : id ? <SavedDashboard name={id} /> : <Dashboards />) },
  { group: 'Monitor', path: 'alarms', label: 'Alarms', icon: Bell, needs: 'devices:read', render: (id) => (id ? <AlarmView id={id} /> : <Alarms />) },
  { group: 'Monitor', path: 'rules', label: 'Rules', icon: Workflow, needs: 'devices:read', render: (id) => (id ? <RuleView name={id} /> : <Rules />) },
  { group: 'Monitor', path: 'slos', label: 'SLOs', icon: Target, needs: 'devices:read', render: () => <Slos /> },
  { group: 'Fleet', path: 'devices', label: 'Devices', icon: Cpu, needs: 'devices:read', render: (id) => (id ? <Device id={id} /> : <Devices />) },
  { group: 'Fleet', path: 'models', label: 'Models', icon: Shapes, needs: 'devices:read', render: () => <Models /> },
  { group: 'Fleet', path: 'profiles', label: 'Profiles', icon: Plug, needs: 'devices:read', render: (id) => (id ? <ProfileView name={id} /> : <Profiles />) },
  { group: 'Fleet', path: 'jobs', label: 'Jobs', icon: ListChecks, needs: 'devices:read', render: (id) => (id === 'new' ? <Permitted needs="twins:write"><NewJob /></Permitted> : id ? <JobView id={id} /> : <Jobs />) },
  { group: 'Fleet', path: 'firmware', label: 'Firmware', icon: Package, needs: 'devices:read', render: () => <Firmware /> },
  { group: 'Fleet', path: 'configurations', label: 'Configurations', icon: SlidersHorizontal, needs: 'devices:read', render: () => <Configurations /> },
  { group: 'Fleet', path: 'edges', label: 'Edges', icon: Router, needs: 'devices:read', render: () => <Edges /> },
  { group: 'Data', path: 'sql', label: 'SQL', icon: Database, needs: 'devices:read', render: () => <Sql /> },
  { group: 'Data', path: 'routes', label: 'Routes', icon: Split, needs: 'devices:read', render: (id) => (id ? <RouteView name={id} /> : <Routes />) },
  { group: 'Data', path: 'groups', label: 'Consumer groups', icon: Rows3, needs: 'devices:read', render: () => <ConsumerGroups /> },
  { group: 'Data', path: 'archive', label: 'Archive', icon: Boxes, needs: 'devices:read', render: () => <Archive /> },
  { group: 'Data', path: 'erasures', label: 'Erasures', icon: Eraser, needs: 'data:erase', render: (id) => (id ? <ErasureView id={id} /> : <Erasures />) },
  { group: 'Operations', path: 'cluster', label: 'Cluster', icon: Server, needs: 'cluster:read', render: () => <Cluster /> },
  { group: 'Operations', path: 'regions', label: 'Regions', icon: Globe, needs: 'cluster:read', render: () => <Regions /> },
  { group: 'Operations', path: 'backups', label: 'Backups', icon: DatabaseBackup, needs: 'backup:read', render: () => <Backups /> },
  { group: 'Operations', path: 'drills', label: 'Drills and load tests', icon: FlaskConical, needs: 'cluster:read', render: (id) => (id ? <RunView id={id} /> : <Drills />) },
  { group: 'Administration', path: 'usage', label: 'Usage and cost', icon: Coins, needs: 'devices:read', render: () => <Usage /> },
  { group: 'Administration', path: 'settings', label: 'Settings', icon: Settings2, needs: 'devices:read', render: () => <Settings /> },
  { group: 'Administration', path: 'access', label: 'Access', icon: KeyRound, needs: 'tokens:read', render: () => <Access /> },
  { group: 'Administration', path: 'security', label: 'Security', icon: ShieldCheck, needs: 'devices:read', render: () => <Security /> },
  { group: 'Administration', path: 'audit', label: 'Audit', icon: ScrollText, needs: 'audit:read', render: () => <Audit /> },
];

export function Permitted({ needs, children }: { needs: string; children: ReactNode }) {
  return usePermissions()(needs) ? children : <p className="error">This page requires the {needs} permission.</p>;
}
