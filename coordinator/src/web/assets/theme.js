// Applies the stored theme before the page is drawn.
try {
  if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
} catch {
  // The browser forbids storage.
}
