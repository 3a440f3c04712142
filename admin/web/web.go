// Package web serves the dashboard and the manual. The static files are embedded in the binary, and call only the HTTP API of the
// same node. The package is stateless: all data and operations come from admin/api, and the manual from admin/docs. Package
// admin/node mounts it.
package web

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"mime"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
)

//go:embed static
var static embed.FS

const (
	indexName   = "index.html"
	manualName  = "manual.html"
	assetPrefix = "/assets/"
)

// policy is the Content Security Policy. It restricts scripts and requests to the same origin, so untrusted text such as a server
// name cannot run as a script or send data elsewhere.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: http: https:; connect-src 'self'; " +
	"frame-ancestors 'none'; base-uri 'none'; form-action 'self'"

// Handler serves the dashboard at /, its assets under /assets/, and the manual under /docs/.
type Handler struct {
	// files is keyed by request path.
	files map[string]file
}

// file is a precomputed response.
type file struct {
	plain, packed []byte // packed is nil if gzip does not reduce the size
	kind, tag     string
	// immutable is set if the URL contains a content hash, so browsers may cache the file indefinitely.
	immutable bool
}

// New prepares the embedded files. It fails only if the binary was built from an
// incomplete set of files.
func New() (*Handler, error) {
	content, err := fs.Sub(static, "static")
	if err != nil {
		return nil, fmt.Errorf("read the dashboard files: %w", err)
	}
	return newHandler(content)
}

func newHandler(content fs.FS) (*Handler, error) {
	raw, err := readAll(content)
	if err != nil {
		return nil, fmt.Errorf("read the dashboard files: %w", err)
	}
	index, ok := raw[indexName]
	if !ok {
		return nil, fmt.Errorf("read the dashboard files: %s is missing", indexName)
	}
	base := assetPrefix + digest(raw)
	h := &Handler{files: make(map[string]file, len(raw))}
	if frame, ok := raw[manualName]; ok {
		if err := h.addManual(string(frame), base); err != nil {
			return nil, err
		}
	}
	for name, body := range raw {
		if name != indexName && name != manualName {
			h.files[base+"/"+name] = newFile(name, body, true)
		}
	}
	page := strings.NewReplacer("{{assets}}", base, "{{preload}}", preload(base, raw)).Replace(string(index))
	h.files["/"] = newFile(indexName, []byte(page), false)
	return h, nil
}

func readAll(content fs.FS) (map[string][]byte, error) {
	raw := map[string][]byte{}
	err := fs.WalkDir(content, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		raw[name], err = fs.ReadFile(content, name)
		return err
	})
	return raw, err
}

// digest returns a hash of all files, which is part of every asset URL. Modules import each other by relative path, so all URLs
// must change when any file does.
func digest(raw map[string][]byte) string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(raw)) {
		fmt.Fprintf(sum, "%s %d\n", name, len(raw[name]))
		sum.Write(raw[name])
	}
	return hex.EncodeToString(sum.Sum(nil))[:16]
}

// preload returns preload links for all modules, so that the browser fetches them in parallel instead of import by import.
func preload(base string, raw map[string][]byte) string {
	var links []string
	for _, name := range slices.Sorted(maps.Keys(raw)) {
		if path.Ext(name) == ".js" && path.Dir(name) != "uplot" && name != "main.js" && name != "manual.js" {
			links = append(links, fmt.Sprintf(`<link rel="modulepreload" href="%s/%s">`, base, name))
		}
	}
	return strings.Join(links, "\n")
}

func newFile(name string, body []byte, immutable bool) file {
	sum := sha256.Sum256(body)
	return file{plain: body, packed: pack(body), kind: contentType(name), tag: `"` + hex.EncodeToString(sum[:8]) + `"`, immutable: immutable}
}

func contentType(name string) string {
	switch path.Ext(name) {
	case ".js": // system MIME tables disagree on this type
		return "text/javascript; charset=utf-8"
	case "":
		return "text/plain; charset=utf-8"
	}
	return mime.TypeByExtension(path.Ext(name))
}

// pack returns body compressed with gzip, or nil when that is not smaller.
func pack(body []byte) []byte {
	var packed bytes.Buffer
	w, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	if err == nil {
		_, err = w.Write(body)
		err = errors.Join(err, w.Close())
	}
	if err != nil || packed.Len() >= len(body) {
		return nil
	}
	return packed.Bytes()
}

// ServeHTTP serves GET and HEAD requests.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	head := w.Header()
	setSecurity(head)
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		head.Set("Allow", "GET, HEAD")
		http.Error(w, "only GET and HEAD are allowed here", http.StatusMethodNotAllowed)
		return
	}
	f, ok := h.files[r.URL.Path]
	if !ok {
		head.Set("Cache-Control", "no-store")
		http.Error(w, "file not found; the dashboard is at /", http.StatusNotFound)
		return
	}
	f.serve(w, r)
}

func setSecurity(head http.Header) {
	head.Set("Content-Security-Policy", policy)
	head.Set("X-Content-Type-Options", "nosniff")
	head.Set("X-Frame-Options", "DENY")
	head.Set("Referrer-Policy", "no-referrer")
	head.Set("Cross-Origin-Opener-Policy", "same-origin")
	head.Set("Cross-Origin-Resource-Policy", "same-origin")
}

func (f file) serve(w http.ResponseWriter, r *http.Request) {
	head, body := w.Header(), f.plain
	head.Set("Content-Type", f.kind)
	head.Set("Vary", "Accept-Encoding")
	head.Set("Cache-Control", "no-cache")
	if f.immutable {
		head.Set("Cache-Control", "public, max-age=31536000, immutable")
	}
	tag := f.tag
	if f.packed != nil && acceptsGzip(r.Header.Get("Accept-Encoding")) {
		head.Set("Content-Encoding", "gzip")
		body, tag = f.packed, strings.TrimSuffix(f.tag, `"`)+`-gzip"`
	}
	head.Set("ETag", tag)
	if matchesETag(r.Header.Get("If-None-Match"), tag) {
		head.Del("Content-Encoding")
		w.WriteHeader(http.StatusNotModified)
		return
	}
	head.Set("Content-Length", strconv.Itoa(len(body)))
	if r.Method != http.MethodHead {
		// A write error means that the client has disconnected.
		_, _ = w.Write(body)
	}
}

// acceptsGzip reports whether an Accept-Encoding header lists gzip with a non-zero weight.
func acceptsGzip(accept string) bool {
	for part := range strings.SplitSeq(accept, ",") {
		name, parameters, _ := strings.Cut(part, ";")
		if strings.TrimSpace(name) != "gzip" {
			continue
		}
		weight, weighed := strings.CutPrefix(strings.ReplaceAll(parameters, " ", ""), "q=")
		q, err := strconv.ParseFloat(weight, 64)
		return !weighed || err == nil && q > 0
	}
	return false
}

// matchesETag reports whether an If-None-Match header matches tag.
func matchesETag(match, tag string) bool {
	for part := range strings.SplitSeq(match, ",") {
		if part = strings.TrimPrefix(strings.TrimSpace(part), "W/"); part == tag || part == "*" {
			return true
		}
	}
	return false
}
