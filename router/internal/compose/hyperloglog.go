package compose

import (
	"bytes"
	"math"

	"codis/router/resp"
)

// A HyperLogLog is a string with a header and 2^14 registers, which are packed into 6 bits each or run-length encoded.
const (
	registerCount = 1 << 14
	headerSize    = 16
	denseSize     = headerSize + registerCount*6/8
	// maxRank is the highest value of a register.
	maxRank = 64 - 14 + 1

	errNotHyperLogLog Refusal = "-WRONGTYPE Key is not a valid HyperLogLog string value.\r\n"
	errCorrupted      Refusal = "-INVALIDOBJ Corrupted HLL object detected\r\n"
)

type registers [registerCount]uint8

// countDistinct runs PFCOUNT.
func (c *Call) countDistinct() ([]byte, error) {
	if err := c.admit(int64(len(c.Keys)) * denseSize); err != nil {
		return nil, err
	}
	var steps []Step
	for k := range c.Keys {
		steps = append(steps, c.step(k, "GET"))
	}
	var union registers
	for _, reply := range c.Do(steps...) {
		if resp.IsError(reply) {
			return reply, nil
		}
		if value, _, _ := resp.ParseReply(reply); !value.IsNil() {
			if err := union.merge(value.Str); err != nil {
				return nil, err
			}
		}
	}
	return resp.AppendInt(nil, union.estimate()), nil
}

func (r *registers) merge(value []byte) error {
	switch {
	case len(value) == denseSize && bytes.HasPrefix(value, []byte("HYLL\x00")):
		for i := range r {
			group := value[headerSize+i/4*3:] // three bytes hold four registers
			r[i] = max(r[i], uint8((int(group[0])|int(group[1])<<8|int(group[2])<<16)>>(i%4*6))&63)
		}
		return nil
	case len(value) < headerSize || !bytes.HasPrefix(value, []byte("HYLL\x01")):
		return errNotHyperLogLog
	}
	at := 0
	for runs := value[headerSize:]; len(runs) > 0; runs = runs[1:] {
		switch code := int(runs[0]); {
		case code >= 0x80: // 5 bits of value, 2 of length
			for range code&3 + 1 {
				r[at%registerCount], at = max(r[at%registerCount], uint8(code>>2&31+1)), at+1
			}
		case code >= 0x40 && len(runs) > 1: // zeros, with 14 bits of length
			runs, at = runs[1:], at+code&63<<8+int(runs[1])+1
		default:
			at += code + 1
		}
	}
	if at != registerCount {
		return errCorrupted
	}
	return nil
}

// estimate uses the same estimator as the servers: Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
func (r *registers) estimate() int64 {
	var shares [64]float64
	for _, rank := range r {
		shares[rank] += 1.0 / registerCount
	}
	if shares[0] == 1 {
		return 0
	}
	// The paper's two series correct for empty and for saturated registers.
	empty, unsaturated := shares[0], 1-shares[maxRank]
	sigma, tau := empty, 1-unsaturated
	for k := range 64 {
		empty, unsaturated = empty*empty, math.Sqrt(unsaturated)
		sigma, tau = sigma+math.Ldexp(empty, k), tau-math.Ldexp((1-unsaturated)*(1-unsaturated), -k-1)
	}
	sum := tau / 3
	for rank := maxRank - 1; rank > 0; rank-- {
		sum = (sum + shares[rank]) / 2
	}
	return int64(math.Round(registerCount / (2 * math.Ln2) / (sum + sigma)))
}
