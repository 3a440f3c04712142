package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

var (
	link = regexp.MustCompile(`\]\(([^):]+?)(#[^)]*)?\)`)
	id   = regexp.MustCompile(`id="([^"]+)"`)
)

// TestLinks checks that all links in the README, the security policy and the manual resolve.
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
	readme := resptest.ReadFile(t, filepath.Join(root, "README.md"))
	check("README.md", string(readme))
	check(".github/SECURITY.md", string(resptest.ReadFile(t, filepath.Join(root, ".github", "SECURITY.md"))))
	for _, p := range Pages() {
		check("admin/docs/"+p.Name+".md", p.Text)
		if !strings.Contains(string(readme), "admin/docs/"+p.Name+".md") {
			t.Errorf("the README does not name the page %s", p.Name)
		}
	}
	if lines := strings.Count(string(readme), "\n"); lines > 120 {
		t.Errorf("the README has %d lines: move reference material into the manual", lines)
	}
}

// TestClients compares the documented libraries with those that `make clients` runs.
func TestClients(t *testing.T) {
	t.Parallel()
	runner := resptest.ReadFile(t, filepath.Join("..", "..", "testdata", "clients", "run.py"))
	names := func(pattern, text string) (all []string) {
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
			all = append(all, m[1])
		}
		if slices.Sort(all); len(all) == 0 {
			t.Fatalf("nothing matches %s", pattern)
		}
		return all
	}
	i := slices.IndexFunc(Pages(), func(p Page) bool { return p.Name == "clients" })
	_, section, _ := strings.Cut(strings.ToLower(Pages()[i].Text), "## libraries")
	if listed, run := names(`(?m)^\| ([a-z]+)[^|]*\| (?:\d|only a model)`, section), names(`"apps/([a-z]+)`, string(runner)); !slices.Equal(listed, run) {
		t.Errorf("the table lists %v, but make clients runs %v", listed, run)
	}
	for _, name := range names(`"([a-z-]+?)(?:-model)?": \(`, string(runner)) {
		if !strings.Contains(strings.NewReplacer(".", "", " ", "-").Replace(section), name) {
			t.Errorf("%s is not documented", name)
		}
	}
}

// TestPages checks that every file is listed as a page, and has a title and uniquely named sections.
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

// TestPrint checks the output of `codis docs`.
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

// TestUserRule checks that the manual documents the ACL rule that Codis requires on the servers.
func TestUserRule(t *testing.T) {
	t.Parallel()
	for _, p := range Pages() {
		if strings.Contains(p.Text, "\n"+redis.UserRule+"\n") {
			return
		}
	}
	t.Errorf("no page has the line %q", redis.UserRule)
}
