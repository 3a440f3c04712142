package resp

import "bytes"

// walkInline parses an inline request, as typed into telnet. The line ends with LF or CRLF.
func (s *Scanner) walkInline(buf []byte) (n int, err error) {
	most := min(len(buf), s.Limits.MaxInline+1)
	i := bytes.IndexByte(buf[s.seek:most], '\n')
	if i < 0 {
		s.seek = most
		if most > s.Limits.MaxInline {
			return 0, errInline
		}
		return 0, nil
	}
	end := s.seek + i
	line := buf[:end]
	if end > 0 && line[end-1] == '\r' {
		line = line[:end-1]
	}
	if s.args, err = splitArgs(s.args, line); err != nil {
		return 0, err
	}
	s.inline = true
	return end + 1, nil
}

// splitArgs splits a line into arguments like Redis's sdssplitargs. Double quotes support \n, \r, \t, \b, \a, \xHH and escaped
// literals, and single quotes support \'. A quote may open inside an argument, but a closing quote must end it. Unquoted arguments
// are slices of line. Unlike in C, a NUL byte does not end the line.
func splitArgs(dst [][]byte, line []byte) ([][]byte, error) {
	for {
		line = bytes.TrimLeft(line, " \t\n\v\f\r")
		if len(line) == 0 {
			return dst, nil
		}
		end := bytes.IndexAny(line, " \t\n\r\"'")
		if end < 0 {
			return append(dst, line[:len(line):len(line)]), nil
		}
		if c := line[end]; c != '"' && c != '\'' {
			dst = append(dst, line[:end:end])
			line = line[end:]
			continue
		}
		// Grow the buffer as needed instead of sizing it by the line, which may hold thousands of arguments.
		arg, size := unquote(append([]byte{}, line[:end]...), line[end+1:], line[end])
		line = line[end+1+max(size, 0):]
		if size < 0 || len(line) > 0 && !isSpace(line[0]) {
			return dst[:0], errQuotes
		}
		dst = append(dst, arg)
	}
}

// unquote appends the unescaped text before the closing quote to arg. size is the number of bytes consumed, including the quote, or
// -1 if the quote is missing.
func unquote(arg, s []byte, quote byte) (_ []byte, size int) {
	for i := 0; i < len(s); i++ {
		c := s[i]
		switch {
		case c == quote:
			return arg, i + 1
		case c != '\\' || i+1 == len(s):
			arg = append(arg, c)
		case quote == '\'':
			if s[i+1] == '\'' {
				i++
				c = '\''
			}
			arg = append(arg, c)
		case s[i+1] == 'x' && i+3 < len(s) && hex(s[i+2]) < 16 && hex(s[i+3]) < 16:
			arg = append(arg, hex(s[i+2])<<4|hex(s[i+3]))
			i += 3
		default:
			i++
			arg = append(arg, unescape(s[i]))
		}
	}
	return arg, -1
}

func unescape(c byte) byte {
	switch c {
	case 'n':
		return '\n'
	case 'r':
		return '\r'
	case 't':
		return '\t'
	case 'b':
		return '\b'
	case 'a':
		return '\a'
	}
	return c
}

// hex returns the value of a hexadecimal digit, or 255 for any other byte.
func hex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	}
	return 255
}

func isSpace(c byte) bool { return c == ' ' || '\t' <= c && c <= '\r' }
