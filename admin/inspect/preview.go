package inspect

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"codis/router/resp"
)

// Limits of a preview.
const (
	maxRows = 50
	// maxText is the maximum number of bytes shown of a string or an element.
	maxText = 4 << 10
	// maxReply is the maximum number of bytes read from the server, where a single element can be 512 MB.
	maxReply = 64 << 10
)

// reader describes how to read the start of a value.
type reader struct {
	length  string
	command []string
	// width is the number of strings per element; 0 for a stream, where it varies.
	width int
	// scans is set if the reply starts with a cursor.
	scans bool
}

// readers returns the readers by type. They request one element or byte more than is shown, to detect truncation.
func readers(key string, rows int) map[string]reader {
	last, count := strconv.Itoa(rows), strconv.Itoa(rows+1)
	return map[string]reader{
		"string": {length: "STRLEN", command: []string{"GETRANGE", key, "0", strconv.Itoa(maxText)}, width: 1},
		"list":   {length: "LLEN", command: []string{"LRANGE", key, "0", last}, width: 1},
		"zset":   {length: "ZCARD", command: []string{"ZRANGE", key, "0", last, "WITHSCORES"}, width: 2},
		"set":    {length: "SCARD", command: []string{"SSCAN", key, "0", "COUNT", count}, width: 1, scans: true},
		"hash":   {length: "HLEN", command: []string{"HSCAN", key, "0", "COUNT", count}, width: 2, scans: true},
		"stream": {length: "XLEN", command: []string{"XRANGE", key, "-", "+", "COUNT", count}},
	}
}

// preview reads the length and the start of the value. It closes the connection.
func (in *inspection) preview(ctx context.Context) error {
	r, known := readers(in.name, maxRows)[in.Type]
	if !known {
		return fmt.Errorf("values of type %s have no preview", in.Type)
	}
	rows := maxRows
	if in.Length = in.integer(ctx, r.length, in.name); in.Length != nil && in.Memory != nil {
		// Request fewer large elements, because the server buffers the whole reply.
		rows = int(min(maxRows, 1+*in.Length*maxReply/max(*in.Memory, 1)))
		r = readers(in.name, rows)[in.Type]
	}
	if err := in.permit(r.command...); err != nil {
		return err
	}
	reply, err := in.fetch(ctx, r.command)
	if err != nil {
		return err
	}
	if r.scans && len(reply.Array) == 2 {
		in.Truncated, reply = in.Truncated || reply.Array[0].Text() != "0", reply.Array[1]
	}
	if r.width > 0 {
		in.Preview = slices.Collect(slices.Chunk(in.texts(reply), r.width))
	} else {
		for _, entry := range reply.Array {
			in.Preview = append(in.Preview, in.texts(entry))
		}
	}
	if len(in.Preview) > rows {
		in.Preview, in.Truncated = in.Preview[:rows], true
	}
	return nil
}

// fetch sends a command, and returns the first maxReply bytes of its reply.
func (in *inspection) fetch(ctx context.Context, args []string) (resp.Reply, error) {
	conn, err := in.client.Detach()
	if err != nil {
		return resp.Reply{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	request := resp.AppendArray(nil, len(args))
	for _, arg := range args {
		request = resp.AppendBulkString(request, arg)
	}
	if _, err := conn.Write(request); err != nil {
		return resp.Reply{}, err
	}
	limited := &io.LimitedReader{R: conn, N: maxReply}
	reply, err := readPartial(bufio.NewReader(limited))
	if err != nil && limited.N == 0 {
		in.Truncated, err = true, nil
	}
	return reply, err
}

// readPartial reads nested arrays of strings, and keeps maxText+1 bytes of each string. With an error, it also returns
// the elements that it has read.
func readPartial(r *bufio.Reader) (reply resp.Reply, err error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return reply, err
	}
	header := strings.TrimSpace(line[1:])
	n, err := strconv.Atoi(header)
	if err != nil || n < 0 { // an error reply, such as WRONGTYPE for a key that was just replaced
		return reply, errors.New(header)
	}
	if line[0] == '$' {
		text := make([]byte, min(n, maxText+1))
		if _, err := io.ReadFull(r, text); err != nil {
			return reply, err
		}
		_, err = r.Discard(n - len(text) + len("\r\n"))
		return resp.Reply{Kind: resp.KindBulk, Str: text}, err
	}
	for ; n > 0 && err == nil; n-- {
		var element resp.Reply
		if element, err = readPartial(r); err == nil || element.Str != nil || element.Array != nil {
			reply.Array = append(reply.Array, element)
		}
	}
	return reply, err
}

// texts flattens a reply into printable strings.
func (in *inspection) texts(reply resp.Reply) (list []string) {
	if len(reply.Str) > maxText {
		end := maxText
		for end > maxText-utf8.UTFMax && !utf8.RuneStart(reply.Str[end]) {
			end--
		}
		in.Truncated = true
		return []string{printable(string(reply.Str[:end])) + "…"}
	}
	if reply.Str != nil {
		return []string{printable(string(reply.Str))}
	}
	for _, element := range reply.Array {
		list = append(list, in.texts(element)...)
	}
	return list
}

// printable quotes binary data and text with invisible characters.
func printable(text string) string {
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsGraphic(r) && r != '\n' && r != '\t' }) {
		return strconv.Quote(text)
	}
	return text
}
