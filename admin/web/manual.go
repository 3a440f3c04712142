package web

import (
	"fmt"
	"html"
	"regexp"
	"strings"

	"codis/admin/docs"
)

// manualPrefix is the URL prefix of the manual. The prefix itself serves the first page.
const manualPrefix = "/docs/"

// toPage matches links to other pages, which refer to .md files in the Markdown source.
var toPage = regexp.MustCompile(`href="([a-z0-9]+)\.md(#[^"]*)?"`)

// addManual renders the manual's pages into h. frame is the page template, and base is the URL prefix of the assets.
func (h *Handler) addManual(frame, base string) error {
	pages := docs.Pages()
	for i, p := range pages {
		text, err := p.HTML()
		if err != nil {
			return err
		}
		page := strings.NewReplacer("{{assets}}", base, "{{title}}", html.EscapeString(p.Title), "{{pages}}", links(pages, p.Name),
			"{{text}}", toPage.ReplaceAllString(withTables(text), `href="`+manualPrefix+`$1$2"`)).Replace(frame)
		f := newFile("manual.html", []byte(page), false)
		h.files[manualPrefix+p.Name] = f
		if i == 0 {
			h.files[manualPrefix] = f
		}
	}
	return nil
}

// tableOrHeading matches table start tags and section headings, and tag matches any HTML tag.
var (
	tableOrHeading = regexp.MustCompile(`<table>|<h[12][^>]*>(.*?)</h[12]>`)
	tag            = regexp.MustCompile(`<[^>]*>`)
)

// withTables makes tables accessible to screen readers, by adding the section heading as a caption and a scope to column headers.
// It also lets wide tables scroll.
func withTables(text string) string {
	heading := ""
	text = tableOrHeading.ReplaceAllStringFunc(text, func(found string) string {
		if found != "<table>" {
			heading = tag.ReplaceAllString(tableOrHeading.FindStringSubmatch(found)[1], "")
			return found
		}
		return `<div class="scroll" tabindex="0" role="region" aria-label="` + heading + `"><table><caption class="visually-hidden">` + heading + `</caption>`
	})
	return strings.NewReplacer("</table>", "</table></div>", "<th></th>", "<td></td>", "<th>", `<th scope="col">`).Replace(text)
}

// links renders the navigation list, marking the page named open as current.
func links(pages []docs.Page, open string) string {
	var list strings.Builder
	for _, p := range pages {
		current := ""
		if p.Name == open {
			current = ` aria-current="page"`
		}
		fmt.Fprintf(&list, `<li><a href="%s%s"%s>%s</a></li>`, manualPrefix, p.Name, current, html.EscapeString(p.Title))
	}
	return list.String()
}
