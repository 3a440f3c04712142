package nodetest

import (
	"flag"
	"os"
	"testing"

	"codis/admin/docs"
)

// Update is set by the -update flag.
var Update = flag.Bool("update", false, "rewrite golden files and generated pages")

// PackageFile returns the contents of a file in admin/package.
func PackageFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(Root + "admin/package/" + name)
	Must(t, err)
	return string(text)
}

// ManualPage returns the Markdown of a page.
func ManualPage(t *testing.T, name string) string {
	t.Helper()
	for _, p := range docs.Pages() {
		if p.Name == name {
			return p.Text
		}
	}
	t.Fatalf("the manual has no page %s", name)
	return ""
}
