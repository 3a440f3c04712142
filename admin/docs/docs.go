// Package docs is the manual, one topic a page. The pages are the Markdown files beside
// this one. `codis docs` prints them, and the web page of every node shows them, so that
// who is woken at night has the manual of the version that runs.
package docs

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"
	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"

	"codis/admin/config"
)

//go:embed *.md
var files embed.FS

// ErrNoPage is returned when a page is asked for that there is not.
var ErrNoPage = errors.New("there is no such page")

// Page is one page of the manual.
type Page struct {
	// Name is that of the file, without its extension.
	Name string
	// Title is the page's first heading, and Text the whole page in Markdown.
	Title, Text string
}

// order is the one in which people need the pages.
var order = []string{"operating", "backup", "commands", "clients", "guarantees", "restarts", "figures", "codis3"}

// Pages returns the manual.
func Pages() []Page {
	pages := make([]Page, len(order))
	for i, name := range order {
		text, err := files.ReadFile(name + ".md")
		if err != nil {
			panic(err) // the binary was built without it
		}
		title, _, _ := strings.Cut(strings.TrimPrefix(string(text), "# "), "\n")
		pages[i] = Page{Name: name, Title: title, Text: string(text)}
	}
	return pages
}

// HTML returns the page as HTML. Headings have the IDs that links on GitHub use.
func (p Page) HTML() (string, error) {
	var out bytes.Buffer
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table), goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	if err := markdown.Convert([]byte(p.Text), &out); err != nil {
		return "", fmt.Errorf("page %s: %w", p.Name, err)
	}
	return out.String(), nil
}

// Command returns `codis docs`.
func Command() *cli.Command {
	return &cli.Command{
		Name:      "docs",
		Usage:     "print the manual: its pages, or one of them",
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
			if _, err := fmt.Fprintf(out, "%-12s %s\n", p.Name, p.Title); err != nil {
				return err
			}
		}
		_, err := io.WriteString(out, "\ncodis docs PAGE prints one; every node shows them at /docs/ of its HTTP port.\n"+
			"codis docs man prints the page for man(1), codis docs conf an example of a configuration file.\n")
		return err
	}
	for _, p := range Pages() {
		if len(names) == 1 && p.Name == strings.ToLower(names[0]) {
			_, err := io.WriteString(out, p.Text)
			return err
		}
	}
	return fmt.Errorf("%w: %s; codis docs lists them", ErrNoPage, strings.Join(names, " "))
}
