package scripts

import (
	"bytes"
	"encoding/hex"
	"math"
	"regexp"
	"strconv"

	"codis/router/resp"
)

// Report is what a wrapper has seen of a call.
type Report struct {
	// Commands use the same keys as the script did: GET for a read, DEL for a write, KEYS and SELECT.
	Commands [][][]byte
	// Stopped is set if the fence has stopped the script, at the first of the Commands.
	Stopped bool
	// Wrote is set if the script has run a write command.
	Wrote bool
	// Partial is set if Commands is incomplete.
	Partial bool
	// Listed is set if the script has used a pattern, even one with a hash tag.
	Listed bool
}

// Unwrap returns the reply that the call would have got without the wrapper, and the report if there is one. null is the client's nil.
func (w *Wrapper) Unwrap(reply []byte, null string, p *Plan) ([]byte, *Report) {
	if resp.IsError(reply) {
		return w.unwrapError(reply, p)
	}
	count, header, ok := resp.ArrayLen(reply)
	nonce, rest := resp.CutBulk(reply[header:])
	if !ok || string(nonce) != p.Nonce {
		return reply, nil
	}
	report, result := resp.CutBulk(rest)
	if count == 2 { // a nil result truncates the Lua array
		result = []byte(null)
	}
	return result, parseReport(bytes.Clone(report))
}

// errorPlace matches where a server's error says that a script has failed.
var errorPlace = regexp.MustCompile(`@user_script: ?(\d+)`)

// unwrapError removes the report from an error, and restores the script's name and line number.
func (w *Wrapper) unwrapError(reply []byte, p *Plan) (_ []byte, report *Report) {
	if before, rest, marked := bytes.Cut(reply, []byte(" "+p.Nonce+":")); marked {
		mark, after, _ := bytes.Cut(rest, []byte(";"))
		line, encoded, _ := bytes.Cut(mark, []byte(":"))
		if string(line) == "0" {
			line = strconv.AppendInt(nil, int64(max(w.source.Code.TailCall, 1)), 10)
		}
		text, _ := hex.AppendDecode(nil, encoded)
		own := strconv.Itoa(2 + bytes.Count(w.source.Text, []byte("\n")))
		reply = append(bytes.TrimSuffix(append(bytes.Clone(before), after...), []byte("\r\n")), "\r\n"...)
		reply, report = errorPlace.ReplaceAllFunc(reply, func(place []byte) []byte {
			if head := bytes.TrimRight(place, "0123456789"); string(place[len(head):]) == own {
				return append(bytes.Clone(head), line...)
			}
			return place
		}), parseReport(text)
	}
	if p.Function == "" {
		return bytes.ReplaceAll(reply, w.SHA, []byte(w.source.SHA)), report
	}
	return bytes.ReplaceAll(bytes.ReplaceAll(reply, w.SHA, []byte(p.Function)), []byte("user_script:"), []byte("user_function:")), report
}

func parseReport(text []byte) *Report {
	if len(text) < 4 {
		return nil
	}
	report := &Report{Stopped: text[0] == 's', Wrote: text[1] == 'w', Partial: text[2] == 'p', Listed: text[3] == 'l'}
	for text = text[4:]; len(text) > 0; {
		scanner := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxArgs: math.MaxInt}}
		n, _ := scanner.Next(text)
		if n == 0 || len(scanner.Args()) != 2 {
			break
		}
		report.Commands, text = append(report.Commands, scanner.Args()), text[n:]
	}
	report.Stopped = report.Stopped && len(report.Commands) > 0
	return report
}
