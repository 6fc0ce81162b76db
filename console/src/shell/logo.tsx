/** The product's mark and name. */

export const Logo = () => (
  <span className="logo">
    <svg viewBox="0 0 32 32" aria-hidden="true">
      <rect width="32" height="32" rx="8" fill="#0f9b94" />
      <path d="M10 9v14M22 9v14M10 16h12" stroke="#fff" strokeWidth="2.5" />
      <path d="M10 9h0M22 9h0M10 23h0M22 23h0" stroke="#fff" strokeWidth="6" strokeLinecap="round" />
    </svg>
    Holdfast
  </span>
);
