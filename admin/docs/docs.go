// Package docs embeds the manual: one Markdown file per topic. `codis docs` prints it and every
// node serves it over HTTP, so operators always have the manual of the running version.
package docs

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/urfave/cli/v2"
	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"

	"codis/admin/config"
)

//go:embed *.md
var files embed.FS

// ErrNoPage is returned when the requested page does not exist.
var ErrNoPage = errors.New("no such page")

// Page is one page of the manual.
type Page struct {
	// Name is the file name without its extension.
	Name string
	// Title is the page's first heading, and Text the whole page in Markdown.
	Title, Text string
}

// order is the table of contents. Names appear in URLs, so released ones must not change.
var order = []string{
	"operating", "tutorial", "architecture", "setup", "kubernetes", "external", "managed", "configuration", "nodes", "security", "tls", "balancer", "rotation", "migration", "colocation", "failover", "restarts", "journal", "kept", "upgrade", "backup", "rewind", "sites",
	"monitoring", "load", "memory", "cache", "troubleshooting", "problems", "recovery", "codis3", "clients", "guarantees", "exceptions", "redis", "scripts", "modules", "commands", "api", "metrics", "figures", "releases", "contributing",
}

// Pages returns the manual.
func Pages() []Page {
	pages := make([]Page, len(order))
	for i, name := range order {
		text, err := files.ReadFile(name + ".md")
		if err != nil {
			panic(err) // order lists a page that is not embedded
		}
		title, _, _ := strings.Cut(strings.TrimPrefix(string(text), "# "), "\n")
		pages[i] = Page{Name: name, Title: title, Text: string(text)}
	}
	return pages
}

// problemRow matches the start of an entry in the problem reference.
var problemRow = regexp.MustCompile(`<tr>(\n<td><code>([a-z-]+)</code></td>)`)

// HTML returns the page as HTML. Headings have the IDs that links on GitHub use. Each problem has its code as its ID, for links from alerts.
func (p Page) HTML() (string, error) {
	var out bytes.Buffer
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table), goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	if err := markdown.Convert([]byte(p.Text), &out); err != nil {
		return "", fmt.Errorf("page %s: %w", p.Name, err)
	}
	if p.Name == "problems" {
		return problemRow.ReplaceAllString(out.String(), `<tr id="$2">$1`), nil
	}
	return out.String(), nil
}

// Command returns `codis docs`.
func Command() *cli.Command {
	return &cli.Command{
		Name:      "docs",
		Usage:     "List the manual's pages, or print one",
		ArgsUsage: "[page]",
		Action: func(c *cli.Context) error {
			switch c.Args().First() {
			case "man":
				return man(c.App.Writer, c.App)
			case "conf":
				_, err := io.WriteString(c.App.Writer, config.Example())
				return err
			}
			return print(c.App.Writer, c.Args().Slice())
		},
	}
}

func print(out io.Writer, names []string) error {
	if len(names) == 0 {
		for _, p := range Pages() {
			if _, err := fmt.Fprintf(out, "%-16s %s\n", p.Name, p.Title); err != nil {
				return err
			}
		}
		_, err := io.WriteString(out, "\ncodis docs PAGE prints a page. Every node also serves the manual at /docs/ on its HTTP port.\n"+
			"codis docs man prints the man page, and codis docs conf prints an example config file.\n")
		return err
	}
	for _, p := range Pages() {
		if len(names) == 1 && p.Name == strings.ToLower(names[0]) {
			_, err := io.WriteString(out, p.Text)
			return err
		}
	}
	return fmt.Errorf("%w: %s; run codis docs to list the pages", ErrNoPage, strings.Join(names, " "))
}
