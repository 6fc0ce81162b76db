/** A native text area over a highlighted copy of its text. The copy also gives it its height. */

import type { Ref } from 'react';

const TOKENS = /('[^']*'?|"[^"]*"?|--.*|\$__\w+|\b(?:select|distinct|from|where|group|order|by|having|limit|offset|left|right|inner|join|on|as|and|or|not|in|is|null|like|between|case|when|then|else|end|with|union|all|asc|desc|interval|over|partition)\b)/i;
const CLASSES: Record<string, string> = { "'": 'string', '"': 'name', '-': 'dim', $: 'macro' };

export const SqlEditor = ({ text, setText, run, ref }: { text: string; setText: (text: string) => void; run: () => void; ref?: Ref<HTMLTextAreaElement> }) => (
  <div className="editor">
    <pre aria-hidden="true">
      {text.split(TOKENS).map((part, at) => (at % 2 ? <span key={at} className={CLASSES[part.charAt(0)] ?? 'keyword'}>{part}</span> : part))}
      {'\n'}
    </pre>
    <textarea
      ref={ref}
      aria-label="Query"
      spellCheck={false}
      autoCapitalize="off"
      value={text}
      onChange={(event) => setText(event.target.value)}
      onKeyDown={(event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && run()}
    />
  </div>
);
