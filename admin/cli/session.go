package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/textfile"
	"codis/router/resp"
	"codis/router/secure"
	"codis/router/usertext"
)

// session holds the output settings and the lazily opened connection of one command invocation.
type session struct {
	c    *ucli.Context
	out  io.Writer
	json bool
	// compact selects single-line JSON.
	compact bool
	screen  screen
	client  *resp.Client
}

// send sends a command once. A change is never retried, because its outcome is unknown if the reply is lost.
func (s *session) send(op *admin.Operation, args ...string) (resp.Reply, error) {
	return s.sendContext(s.c.Context, op, args...)
}

func (s *session) sendContext(ctx context.Context, op *admin.Operation, args ...string) (resp.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, s.c.Duration("timeout"))
	defer cancel()
	if s.client == nil {
		client, err := s.dial(ctx)
		if err != nil {
			return resp.Reply{}, nodeError{err}
		}
		s.client = client
	}
	reply, err := s.client.Do(ctx, args...)
	if err == nil {
		return reply, nil
	}
	if server := (*resp.ServerError)(nil); op.Do.Change && !slices.Contains(args, "DRYRUN") && !errors.As(err, &server) {
		err = fmt.Errorf("%w; the change may have been applied: check codis history before retrying", err)
	}
	return reply, nodeError{err}
}

// queryJSON runs a command with CODIS.JSON, which every version supports, and decodes the result into v.
func (s *session) queryJSON(op *admin.Operation, args []string, v any) (text []byte, err error) {
	reply, err := s.send(op, append([]string{"CODIS.JSON"}, args...)...)
	if err == nil && json.Unmarshal(reply.Str, v) != nil {
		err = errReply("not JSON")
	}
	return reply.Str, err
}

// show runs an operation and prints its result, as a table or as JSON in the format of the HTTP API.
func (s *session) show(op *admin.Operation, args []string) error {
	if op.Do.Answer == reflect.TypeFor[admin.Export]() && !s.json {
		reply, err := s.send(op, args...)
		if err == nil {
			_, err = io.WriteString(s.out, terminalJSON(reply.Text()))
		}
		return err
	}
	result := reflect.New(op.Do.Answer)
	text, err := s.queryJSON(op, args, result.Interface())
	if err != nil {
		return err
	}
	if s.json {
		err = s.printJSON(text)
	} else {
		err = s.print(result.Elem().Interface(), args)
	}
	return errors.Join(err, verdict(result.Elem().Interface()))
}

// progress writes a message to standard error: with --json, as one JSON object per line.
func (s *session) progress(text string) {
	if s.json {
		line, _ := json.Marshal(map[string]string{"progress": text})
		fmt.Fprintln(s.c.App.ErrWriter, terminalJSON(string(line)))
		return
	}
	fmt.Fprintln(s.c.App.ErrWriter, terminalLines(text))
}

// dial connects to the first reachable node. If a node rejects the password, dial tries no other, since all nodes share it.
func (s *session) dial(ctx context.Context) (*resp.Client, error) {
	addrs, err := NodeAddrs(s.c)
	if err != nil {
		return nil, err
	}
	var failed []string
	for addr := range strings.SplitSeq(addrs, ",") {
		addr = strings.TrimSpace(addr)
		if addr == "" {
			continue
		}
		client, err := s.dialNode(ctx, addr)
		if err == nil {
			return client, nil
		}
		if server := (*resp.ServerError)(nil); errors.As(err, &server) {
			return nil, err
		}
		failed = append(failed, err.Error())
	}
	if len(failed) == 0 {
		return nil, usagef("--addr is empty")
	}
	return nil, fmt.Errorf("no node is reachable (%s); check that it is running, that --addr or CODIS_ADDR is its client address, and whether it needs --tls and --cacert", strings.Join(failed, "; "))
}

// dialNode connects and verifies that the node responds, since a hung node still accepts connections. It sends CODIS.PEER, which
// works even at the client limit. PING is unsuitable, because a stopping node fails it for the benefit of load balancers.
func (s *session) dialNode(ctx context.Context, addr string) (*resp.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	options := s.clientOptions(addr)
	client, err := resp.Dial(ctx, options)
	if errors.Is(err, secure.ErrCertificate) { // an unreadable block of the CA file may be the cause
		return nil, cmp.Or(options.TLS.Check(), err)
	} else if err != nil {
		return nil, err
	}
	if _, err := client.Do(ctx, "CODIS.PEER"); err != nil {
		client.Close()
		if server := (*resp.ServerError)(nil); errors.As(err, &server) && server.UnknownCommand() {
			return nil, fmt.Errorf("%s does not support CODIS commands; it may be a Redis server instead of a Codis node (%v)", addr, err)
		}
		return nil, err
	}
	return client, nil
}

// close closes the connection, if any.
func (s *session) close() {
	if s.client != nil {
		// All replies have been received, so a close error is irrelevant.
		_ = s.client.Close()
	}
}

// secret resolves a password argument. "-" reads the password from standard input, which keeps it out of the shell history and the
// process list.
func (s *session) secret(arg string) (string, error) {
	if arg != "-" {
		return arg, nil
	}
	line, err := bufio.NewReader(s.c.App.Reader).ReadString('\n')
	if err != nil && (!errors.Is(err, io.EOF) || line == "") {
		return "", fmt.Errorf("read the password from standard input: %w", err)
	}
	text, err := textfile.Decode([]byte(line))
	return strings.TrimRight(text, "\n"), err
}

// maxImport is the maximum size of an import file in bytes. It is enough for a thousand groups.
const maxImport = 4 << 20

// readText reads a file, or the standard input for "-".
func (s *session) readText(path string) (string, error) {
	source := s.c.App.Reader
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return "", err
		}
		defer file.Close()
		source = file
	}
	text, err := io.ReadAll(io.LimitReader(source, maxImport+1))
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	if len(text) > maxImport {
		return "", fmt.Errorf("%s exceeds %d bytes", path, maxImport)
	}
	return string(text), nil
}

// repeat calls refresh periodically until it is interrupted. A terminal shows only the latest result. Otherwise each changed result
// is appended, on one line with --json. After the first call, errors are printed and retried, since the node may recover.
func (s *session) repeat(refresh func() error) error {
	interval := s.c.Duration("interval")
	if interval <= 0 {
		return usagef("--interval must be positive")
	}
	out, last := s.out, ""
	defer func() { s.out = out }()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for first := true; ; first = false {
		var text bytes.Buffer
		s.out = &text
		err := refresh()
		switch {
		case s.interrupted():
			return nil
		case err != nil && first:
			return err // most likely a mistake in the command line
		case err != nil:
			s.close()
			s.client = nil
			fmt.Fprintf(&text, "%s\n", usertext.Terminal(oneLine{err}.Error()))
		}
		if _, err := fmt.Fprint(out, s.frame(text.String(), last)); err != nil {
			return err
		}
		last = text.String()
		select {
		case <-tick.C:
		case <-s.c.Context.Done():
			return nil
		}
	}
}

// frame returns the output for a result, given the previous result.
func (s *session) frame(text, last string) string {
	switch {
	case s.screen.terminal && !s.json:
		// Overwrite line by line to avoid flicker.
		return "\x1b[H" + strings.ReplaceAll(text, "\n", "\x1b[K\n") + "\x1b[J"
	case text == last:
		return ""
	case last != "" && !s.json:
		return "\n" + text
	}
	return text
}
