import './styles/base.css';
import './styles/shell.css';
import './styles/visuals.css';
import './styles/device.css';

import { createRoot } from 'react-dom/client';

import { App } from './app';

const root = document.getElementById('root');
// Without it, editing a document would round its long numbers.
const isSupported = typeof (JSON as Partial<JSON>).rawJSON === 'function';
const UNSUPPORTED = 'This browser is too old for the console: it lacks JSON.rawJSON. Use a current version of Chrome, Edge, Firefox or Safari.';

if (root) createRoot(root).render(isSupported ? <App /> : <p className="error">{UNSUPPORTED}</p>);
