package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/migrate/redis"
)

var (
	link = regexp.MustCompile(`\]\(([^):]+?)(#[^)]*)?\)`)
	id   = regexp.MustCompile(`id="([^"]+)"`)
)

// TestLinks: what the README and the pages point at is there.
func TestLinks(t *testing.T) {
	t.Parallel()
	root := filepath.Join("..", "..")
	check := func(name, text string) {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target, err := os.ReadFile(filepath.Join(root, filepath.Dir(name), m[1]))
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if anchor, ok := strings.CutPrefix(m[2], "#"); ok {
				if html, _ := (Page{Text: string(target)}).HTML(); !strings.Contains(html, `id="`+anchor+`"`) {
					t.Errorf("%s: %s has no section %s", name, m[1], m[2])
				}
			}
		}
	}
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	check("README.md", string(readme))
	for _, p := range Pages() {
		check("admin/docs/"+p.Name+".md", p.Text)
		if !strings.Contains(string(readme), "admin/docs/"+p.Name+".md") {
			t.Errorf("the README does not name the page %s", p.Name)
		}
	}
	if lines := strings.Count(string(readme), "\n"); lines > 120 {
		t.Errorf("the README has %d lines: what is looked up belongs into these pages", lines)
	}
}

// TestClients: each library of the table is run by `make clients`, with what the table says.
func TestClients(t *testing.T) {
	t.Parallel()
	scripts, err := filepath.Glob(filepath.Join("..", "..", "testdata", "clients", "*.*"))
	if err != nil {
		t.Fatal(err)
	}
	programs, _ := filepath.Glob(filepath.Join("..", "..", "testdata", "clients", "*", "main.go"))
	texts := make(map[string]string)
	for _, path := range append(scripts, programs...) {
		name := strings.TrimSuffix(strings.TrimSuffix(path, "/main.go"), filepath.Ext(path))
		name = filepath.Base(name)
		if text, err := os.ReadFile(path); err != nil {
			t.Error(err)
		} else if name != "run" && name != "package" {
			texts[name] = string(text)
		}
	}
	i := slices.IndexFunc(Pages(), func(p Page) bool { return p.Name == "clients" })
	_, section, _ := strings.Cut(Pages()[i].Text, "## Libraries")
	for _, row := range regexp.MustCompile(`(?m)^\| ([^|]+) \| ([^|]+) \| [^|]+ \|$`).FindAllStringSubmatch(section, -1)[1:] {
		name := strings.NewReplacer(".", "", " ", "-").Replace(strings.ToLower(row[1]))
		text, found := texts[name]
		if !found {
			t.Errorf("no script is %s", name)
		}
		delete(texts, name)
		for _, code := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(row[2], -1) {
			if !strings.Contains(text, code[1]) {
				t.Errorf("%s: the script does not use %s", name, code[1])
			}
		}
	}
	for name := range texts {
		t.Errorf("%s is not in the table", name)
	}
}

// TestPages: every file is a page, and every page has a title and sections to link to.
func TestPages(t *testing.T) {
	t.Parallel()
	pages := Pages()
	found, err := filepath.Glob("*.md")
	if err != nil || len(found) != len(pages) {
		t.Errorf("%d pages of the files %q, %v", len(pages), found, err)
	}
	for _, p := range pages {
		page, err := p.HTML()
		ids := id.FindAllString(page, -1)
		if err != nil || p.Title == "" || strings.Contains(p.Title, "#") || len(ids) < 3 {
			t.Errorf("%s: title %q, sections %q, %v", p.Name, p.Title, ids, err)
		}
		if slices.Sort(ids); len(slices.Compact(ids)) < len(ids) {
			t.Errorf("%s: two sections have one name", p.Name)
		}
	}
}

// TestPrint is `codis docs`.
func TestPrint(t *testing.T) {
	t.Parallel()
	var list, page strings.Builder
	if err := print(&list, nil); err != nil || !strings.Contains(list.String(), "operating        Operating a cluster\n") {
		t.Errorf("%v: %s", err, list.String())
	}
	if err := print(&page, []string{"Operating"}); err != nil || !strings.HasPrefix(page.String(), "# Operating a cluster\n") {
		t.Errorf("%v: %s", err, page.String())
	}
	for _, names := range [][]string{{"nothing"}, {"clients", "figures"}} {
		if err := print(&page, names); err == nil || !strings.Contains(err.Error(), "run codis docs") {
			t.Errorf("%q: %v", names, err)
		}
	}
}

// TestReleasedPages checks the page names that released versions link to.
func TestReleasedPages(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"operating", "backup", "commands", "clients", "guarantees", "restarts", "figures", "codis3"} {
		if !slices.Contains(order, name) {
			t.Errorf("page %s is missing", name)
		}
	}
}

// TestUserRule: the rights that servers are asked for are those that the manual names.
func TestUserRule(t *testing.T) {
	t.Parallel()
	for _, p := range Pages() {
		if strings.Contains(p.Text, "\n"+redis.UserRule+"\n") {
			return
		}
	}
	t.Errorf("no page has the line %q", redis.UserRule)
}
