package resp

import "bytes"

// BulkSize returns the encoded size of the bulk string or null at the start of buf, or 0 if there is none.
func BulkSize(buf []byte) int {
	if len(buf) >= 3 && buf[0] == '_' { // RESP3 null
		return 3
	}
	if len(buf) < 4 || buf[0] != '$' {
		return 0
	}
	if buf[1] == '-' { // $-1
		return 5
	}
	n, i := 0, 1
	for ; i < len(buf) && buf[i] >= '0' && buf[i] <= '9'; i++ {
		n = n*10 + int(buf[i]-'0')
	}
	if size := i + 2 + n + 2; size <= len(buf) {
		return size
	}
	return 0
}

// CutBulk returns the content of the bulk string at the start of buf and what follows it, or nil if there is none.
func CutBulk(buf []byte) (content, rest []byte) {
	size := BulkSize(buf)
	if size < len("$0\r\n\r\n") {
		return nil, nil
	}
	return buf[bytes.IndexByte(buf, '\n')+1 : size-2], buf[size:]
}
