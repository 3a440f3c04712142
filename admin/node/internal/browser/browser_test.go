// The browser suite drives the dashboard in a headless Chromium.
package browser_test

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/chromedp/cdproto"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	cdppage "github.com/chromedp/cdproto/page"
	cdpruntime "github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"codis/admin/node/internal/nodetest"
)

// checkScript returns the accessibility problems of a page.
//
//go:embed testdata/check.js
var checkScript string

// screenshotDir returns the directory for screenshots: CODIS_ARTEFACTS if it is set, or else a temporary directory.
func screenshotDir(tb testing.TB) string {
	if dir := os.Getenv("CODIS_ARTEFACTS"); dir != "" {
		return dir
	}
	return tb.TempDir()
}

// browser is the headless Chromium in which all tests open their pages.
var browser context.Context

func TestMain(m *testing.M) {
	if flag.Parse(); testing.Short() { // every test skips itself
		m.Run()
		return
	}
	if err := withBrowser(func() { m.Run() }); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func withBrowser(run func()) error {
	path, err := exec.LookPath("chromium")
	if err != nil {
		return fmt.Errorf("chromium is needed: testdata/install.sh chromium: %w", err)
	}
	options := []chromedp.ExecAllocatorOption{chromedp.ExecPath(path), chromedp.WSURLReadTimeout(nodetest.Timeout)}
	if os.Geteuid() == 0 { // Chromium refuses to run as root with its sandbox enabled
		options = append(options, chromedp.NoSandbox)
	}
	for _, flag := range []string{"headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking",
		"disable-component-update", "disable-sync", "disable-dev-shm-usage", "mute-audio", "hide-scrollbars",
		"disable-background-timer-throttling", "disable-backgrounding-occluded-windows", "disable-renderer-backgrounding"} {
		options = append(options, chromedp.Flag(flag, true))
	}
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	defer end()
	ctx, stop := chromedp.NewContext(allocator)
	defer stop()
	if err := chromedp.Do(ctx); err != nil {
		return fmt.Errorf("start %s: %w", path, err)
	}
	browser = ctx
	run()
	return nil
}

// page is a browser tab with isolated storage. It records unexpected behavior of the dashboard.
type page struct {
	tb   testing.TB
	ctx  context.Context
	host string

	mu sync.Mutex
	// problems holds console errors, dialogs opened by scripts, and requests to other hosts.
	problems []string
	// imageHost is another host from which the page may load images.
	imageHost string
	// failuresAllowed suppresses the reporting of failed requests.
	failuresAllowed bool
}

// openPage opens a node's dashboard. Any problems that the page records fail the test during cleanup.
func openPage(tb testing.TB, host string) *page {
	tb.Helper()
	ctx, end := chromedp.NewContext(browser, chromedp.WithNewBrowserContext())
	tb.Cleanup(end)
	p := &page{tb: tb, ctx: ctx, host: host}
	if err := chromedp.Listen(ctx, p.onEvent); err != nil { // also opens the tab
		tb.Fatal(err)
	}
	for domain, enable := range map[string]func() error{
		"network": func() error { return call(ctx, network.Enable, network.EnableParams{}) },
		"log":     func() error { return call(ctx, log.Enable, struct{}{}) },
		// Another test's page must not take the focus.
		"focus": func() error {
			return call(ctx, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true})
		},
	} {
		if err := enable(); err != nil {
			tb.Fatalf("enable the %s: %v", domain, err)
		}
	}
	p.run("open", chromedp.EmulateViewport(1600, 1000), chromedp.Navigate("http://"+host+"/"))
	tb.Cleanup(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, text := range p.problems {
			tb.Errorf("the page: %s", text)
		}
	})
	return p
}

// onEvent records problems. It runs on the browser's goroutine.
func (p *page) onEvent(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if u, err := url.Parse(e.Request.URL); err != nil || u.Scheme != "data" && u.Host != p.host && (u.Host != p.imageHost || e.Type != network.ResourceTypeImage) {
			p.problems = append(p.problems, "unexpected request to "+e.Request.URL)
		}
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError && !(p.failuresAllowed && e.Entry.Source == log.EntrySourceNetwork) {
			p.problems = append(p.problems, fmt.Sprintf("%s %s", e.Entry.Text, e.Entry.URL))
		}
	case *cdpruntime.EventExceptionThrown:
		p.problems = append(p.problems, describe(e.ExceptionDetails))
	case *cdpruntime.EventConsoleAPICalled:
		if e.Type == cdpruntime.ConsoleAPICalledTypeError || e.Type == cdpruntime.ConsoleAPICalledTypeWarning {
			p.problems = append(p.problems, fmt.Sprintf("console: %s", e.Args[0].Value))
		}
	case *cdppage.EventJavascriptDialogOpening:
		p.problems = append(p.problems, "a dialog: "+e.Message)
	}
}

// allowFailedRequests sets whether failed requests are expected.
func (p *page) allowFailedRequests(allowed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failuresAllowed = allowed
}

// allowImagesFrom lets the page load images from another host.
func (p *page) allowImagesFrom(host string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.imageHost = host
}

// describe formats an exception as one line.
func describe(e *cdpruntime.ExceptionDetails) string {
	if e.Exception != nil {
		return e.Text + " " + e.Exception.Description
	}
	return e.Text
}

// call runs a DevTools command and discards its result.
func call[P, R any](ctx context.Context, command cdp.Command[P, R], params P) error {
	_, err := chromedp.Call(ctx, command, params)
	return err
}

func (p *page) run(what string, steps ...chromedp.Action[chromedp.Void]) {
	p.tb.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, nodetest.Timeout)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		p.tb.Fatalf("%s: %v", what, err)
	}
}

// eval evaluates a JavaScript expression. If the page navigates in the meantime, it retries in the new document.
func eval[T any](p *page, expression string) T {
	p.tb.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, nodetest.Timeout)
	defer cancel()
	for {
		value, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
		var refused *cdproto.Error
		if errors.As(err, &refused) && refused.Message == "Inspected target navigated or closed" {
			continue
		}
		if err != nil {
			p.tb.Fatalf("evaluate %s: %v", expression, err)
		}
		return value
	}
}

// do evaluates an expression for its side effects.
func (p *page) do(expression string) {
	p.tb.Helper()
	eval[chromedp.Void](p, expression)
}

// text returns the page's visible text.
func (p *page) text() string {
	p.tb.Helper()
	return eval[string](p, `document.body.innerText`)
}

// wait waits until an expression is true.
func (p *page) wait(what, expression string) {
	p.tb.Helper()
	nodetest.WaitFor(p.tb, what, func() error {
		if !eval[bool](p, "Boolean("+expression+")") {
			return fmt.Errorf("the page shows %.2000s", p.text())
		}
		return nil
	})
}

// see waits until the page shows a text.
func (p *page) see(text string) {
	p.tb.Helper()
	p.wait(fmt.Sprintf("%q", text), "document.body.innerText.includes("+quoteJS(text)+")")
}

// find returns an expression for the first enabled, visible control with the given name. If a dialog is open, only the dialog is
// searched.
func find(name string) string {
	return fmt.Sprintf(`[...(document.querySelector("dialog[open]") ?? document).querySelectorAll("button, a[href], summary, input, label, [role=gridcell]")]
		.find((el) => !el.disabled && el.checkVisibility() && (el.getAttribute("aria-label") ?? el.textContent).trim() === %s)`, quoteJS(name))
}

// click clicks the named control with the mouse. It fails if another element covers the control.
func (p *page) click(name string) {
	p.tb.Helper()
	p.wait("something to click: "+name, find(name))
	p.clickOn(find(name))
}

// clickOn clicks the element that an expression yields. It retries if the click misses, which happens when the page is redrawn
// between locating the element and releasing the button.
func (p *page) clickOn(element string) {
	p.tb.Helper()
	nodetest.WaitFor(p.tb, "a click on "+element, func() error {
		p.aim(element)
		if eval[bool](p, "window.clickMissed === true") {
			return errors.New("the page was redrawn during the click")
		}
		return nil
	})
}

// hits returns an expression that reports whether a click on top reaches element. A label counts as the control that it contains.
func hits(element, top string) string {
	return fmt.Sprintf(`((el, top) => Boolean(el && top && (el.contains(top) || top.closest("label")?.contains(el))))(%s, %s)`, element, top)
}

// aim clicks the center of an element, and sets window.clickMissed if the element did not receive the click.
func (p *page) aim(element string) {
	p.tb.Helper()
	var place struct{ X, Y float64 }
	nodetest.WaitFor(p.tb, "a place to click: "+element, func() error {
		place = eval[struct{ X, Y float64 }](p, fmt.Sprintf(`(() => { const el = %s; if (!el) return {x: -1, y: -1}; el.scrollIntoView({block: "nearest", inline: "nearest"});
			const box = el.getClientRects()[0] ?? el.getBoundingClientRect(); return {x: box.x + box.width / 2, y: box.y + box.height / 2}; })()`, element))
		top := fmt.Sprintf("document.elementFromPoint(%f, %f)", place.X, place.Y)
		if !eval[bool](p, hits(element, top)) {
			return fmt.Errorf("covered by %s", eval[string](p, top+`?.outerHTML.slice(0, 200) ?? "nothing"`))
		}
		return nil
	})
	p.do(fmt.Sprintf(`window.clickMissed = true, addEventListener("click", e => { window.clickMissed = !%s; }, {capture: true, once: true})`, hits(element, "e.target")))
	p.run("click "+element, chromedp.MouseClickXY(place.X, place.Y))
}

// fill replaces the text of the input with the given ID.
func (p *page) fill(id, text string) {
	p.tb.Helper()
	element := "document.getElementById(" + quoteJS(id) + ")"
	p.wait("the field "+id, element)
	p.do(element + ".focus(), " + element + ".select()")
	if err := call(p.ctx, input.InsertText, input.InsertTextParams{Text: text}); err != nil {
		p.tb.Fatalf("type into %s: %v", id, err)
	}
}

func (p *page) press(keys string, modifiers ...chromedp.Modifier) {
	p.tb.Helper()
	p.run("press a key", chromedp.KeyEvent(keys, chromedp.KeyModifiers(modifiers...)))
}

// visit navigates to a view and waits until it is rendered.
func (p *page) visit(view string) {
	p.tb.Helper()
	p.do(fmt.Sprintf(`location.hash = "#/%s"`, view))
	p.wait("the view "+view, fmt.Sprintf(`document.querySelector("nav [aria-current]")?.hash === "#/%s" && !document.querySelector(".skeleton")`, view))
}

// viewport is a window width and a color scheme.
type viewport struct {
	width  int64
	scheme string
}

func (l viewport) String() string { return fmt.Sprintf("%d-%s", l.width, l.scheme) }

var viewports = []viewport{{360, "light"}, {360, "dark"}, {1024, "light"}, {1600, "light"}, {1600, "dark"}}

// setViewport resizes the page and sets its color scheme.
func (p *page) setViewport(l viewport) {
	p.tb.Helper()
	p.run("change the size", chromedp.EmulateViewport(l.width, 1000))
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: l.scheme}, {Name: "prefers-reduced-motion", Value: "reduce"}}
	nodetest.Must(p.tb, call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features}))
	// Wait two frames, so that resize observers have run.
	p.run("draw", chromedp.Evaluate[chromedp.Void](`new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(null))))`,
		chromedp.EvalAwaitPromise))
}

// check reports the page's accessibility problems.
func (p *page) check(where string) {
	p.tb.Helper()
	wrong := eval[[]string](p, checkScript)
	slices.Sort(wrong)
	for _, text := range slices.Compact(wrong) {
		p.tb.Errorf("%s: %s", where, text)
	}
}

// screenshot saves an image of the whole page, or of only its visible part.
func (p *page) screenshot(dir, name string, whole bool) {
	p.tb.Helper()
	action := chromedp.CaptureScreenshot()
	if whole && os.Getenv("CODIS_ARTEFACTS") != "" { // the visible part is enough to detect a blank page
		action = chromedp.FullScreenshot(100)
	}
	image, err := chromedp.Run(p.ctx, action)
	if err != nil {
		p.tb.Fatalf("take the screenshot %s: %v", name, err)
	}
	nodetest.Must(p.tb, os.MkdirAll(dir, 0o755))
	nodetest.Must(p.tb, os.WriteFile(filepath.Join(dir, name+".png"), image, 0o644))
	if len(image) < 5000 {
		p.tb.Errorf("%s: the screenshot has %d bytes: it is blank", name, len(image))
	}
}

func quoteJS(text string) string {
	b, _ := json.Marshal(text) // a string always encodes
	return string(b)
}
