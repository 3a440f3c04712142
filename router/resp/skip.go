package resp

import "bytes"

// ReplySkipper finds the end of a reply of any size without buffering it. The zero value is ready to use.
type ReplySkipper struct {
	scan ReplyScanner
	// header is the incomplete first line of an element.
	header []byte
	// bulk is the number of bytes left of a bulk string. inLine is set inside a simple string or an error.
	bulk   int
	inLine bool
	// following is the number of elements after the current one.
	following int
}

// Skip consumes the next bytes of the reply. When the reply ends, done is true and rest is what follows it in data.
func (s *ReplySkipper) Skip(data []byte) (rest []byte, done bool, err error) {
	for len(data) > 0 {
		n, ended := min(s.bulk, len(data)), false
		if n > 0 {
			s.bulk -= n
			ended = s.bulk == 0
		} else if n, ended, err = s.line(data); err != nil {
			return nil, false, err
		}
		data = data[n:]
		if ended {
			if s.following == 0 {
				return data, true, nil
			}
			s.following--
		}
	}
	return nil, false, nil
}

// line consumes n bytes of an element's first line, and reports whether the element has ended.
func (s *ReplySkipper) line(data []byte) (n int, ended bool, err error) {
	n = bytes.IndexByte(data, '\n') + 1
	whole := n > 0
	if !whole {
		n = len(data)
	}
	if kind := data[0]; s.inLine || len(s.header) == 0 && (kind == '+' || kind == '-' || kind == ',' || kind == '(') {
		s.inLine = !whole
		return n, whole, nil
	}
	s.header = append(s.header, data[:n]...)
	s.scan.Reset()
	end, more, err := s.scan.element(s.header)
	if whole {
		s.following += more
		s.bulk = max(0, s.scan.need-len(s.header))
		s.header = s.header[:0]
	}
	return n, end > 0, err
}
