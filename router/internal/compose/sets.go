package compose

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/fence"
	"codis/router/resp"
)

// minProbed is the size from which an operand is asked only for the members of a much smaller one.
const minProbed = 32 << 10

// operand is a source of a set or sorted-set operation.
type operand struct {
	key int
	// kind is the reply to TYPE, size that to MEMORY USAGE, and count the cardinality.
	kind        string
	size, count int64
	weight      float64
	// scores holds the members that matter, and order lists them as the server did. In a set, each has the score 1.
	scores map[string]float64
	order  []string
}

// operation is SINTER, ZUNIONSTORE or a related command.
type operation struct {
	*Call
	operands           []*operand
	aggregate          string
	limit              int
	sorted, withScores bool
	intersects, unites bool
}

func (c *Call) combine() ([]byte, error) {
	op := &operation{Call: c, sorted: c.Name[0] == 'z', intersects: strings.Contains(c.Name, "inter"), unites: strings.Contains(c.Name, "union")}
	stores := strings.HasSuffix(c.Name, "store")
	for k := range c.Keys {
		if k > 0 || !stores {
			op.operands = append(op.operands, &operand{key: k, weight: 1})
		}
	}
	for _, stage := range []func() error{op.inspect, op.parseOptions, op.fetch} {
		if err := stage(); err != nil {
			return nil, err
		}
	}
	switch result := op.compute(); {
	case stores:
		return c.store(result), nil
	case strings.HasSuffix(c.Name, "card"):
		return resp.AppendInt(nil, int64(min(len(result.order), cmp.Or(op.limit, math.MaxInt)))), nil
	default:
		return op.reply(result), nil
	}
}

const missingKey = fence.Prefix + "none"

// IsValidation reports whether a step with a write command only checks its options.
func (s Step) IsValidation() bool { return s.Args[1] == missingKey }

// validation returns the command with keys that never exist. It has no effect, but gets the server's own errors.
func (c *Call) validation() Step {
	args := slices.Clone(c.Args)
	for _, at := range c.Keys {
		args[at] = missingKey
	}
	return Step{0, args}
}

// inspect validates the command, and finds the operands' types and sizes.
func (op *operation) inspect() error {
	steps := []Step{op.validation()}
	for _, o := range op.operands {
		steps = append(steps, op.step(o.key, "TYPE"), op.step(o.key, "MEMORY USAGE"))
	}
	replies, err := op.query(steps...)
	for i, o := range op.operands {
		kind, size := replies[1+2*i], replies[2+2*i]
		switch o.kind, o.size = kind.Text(), size.Int; {
		case kind.Err() != nil, replies[0].Err() != nil && !op.sorted: // sorted sets check their types before their options
		case o.kind != "none" && o.kind != "set" && (o.kind != "zset" || !op.sorted):
			return errWrongType
		case strings.HasPrefix(size.Text(), "NOPERM"), strings.HasPrefix(size.Text(), "ERR unknown"):
			return ErrNeedsRule
		}
	}
	return err
}

// parseOptions reads options that a server has accepted.
func (op *operation) parseOptions() (err error) {
	for args := op.Args[op.Keys[len(op.Keys)-1]+1:]; len(args) > 0 && err == nil; args = args[1:] {
		switch {
		case isOption(args[0], "withscores"):
			op.withScores = true
		case isOption(args[0], "limit"):
			args = args[1:]
			op.limit, err = strconv.Atoi(args[0])
		case isOption(args[0], "aggregate") && slices.Contains([]string{"sum", "min", "max", "count"}, strings.ToLower(args[1])):
			args, op.aggregate = args[1:], strings.ToLower(args[1])
		case isOption(args[0], "weights"):
			for i := 0; i < len(op.operands) && err == nil; i++ {
				args = args[1:]
				op.operands[i].weight, err = strconv.ParseFloat(args[0], 64)
			}
		default:
			return ErrNeedsRule
		}
	}
	if err != nil {
		return ErrNeedsRule
	}
	return nil
}

// fetch reads the operands. An intersection or difference is a subset of one of them, so the large ones are only asked for its members.
func (op *operation) fetch() error {
	base := op.operands[0]
	if op.intersects {
		base = slices.MinFunc(op.operands, func(a, b *operand) int { return cmp.Compare(a.size, b.size) })
	}
	var whole, probed []*operand
	var steps []Step
	size := int64(0)
	for _, o := range op.operands {
		switch {
		case o.kind == "none":
		case !op.unites && o.size >= max(minProbed, 2*base.size) && !isOlder(op.Version, 6, 2):
			probed, size = append(probed, o), size+base.size
		case o.kind == "set":
			whole, size, steps = append(whole, o), size+o.size, append(steps, op.step(o.key, "SMEMBERS"))
		default:
			whole, size, steps = append(whole, o), size+o.size, append(steps, op.step(o.key, "ZRANGE", "0", "-1", "WITHSCORES"))
		}
	}
	if err := op.admit(size); err != nil {
		return err
	}
	replies, err := op.query(steps...)
	for i, o := range whole {
		o.load(replies[i].Array)
	}
	if err != nil || len(base.order) == 0 {
		return err
	}
	return op.probe(probed, base.order)
}

// load reads the reply to SMEMBERS or ZRANGE.
func (o *operand) load(elements []resp.Reply) {
	o.scores = make(map[string]float64, len(elements))
	for i := 0; i < len(elements); i++ {
		member, score := elements[i].Text(), 1.0
		if pair := elements[i].Array; len(pair) == 2 {
			member, score = pair[0].Text(), scoreOf(pair[1])
		} else if o.kind == "zset" {
			i++
			score = scoreOf(elements[i])
		}
		o.scores[member], o.order, o.count = score, append(o.order, member), o.count+1
	}
}

func (op *operation) probe(probed []*operand, members []string) error {
	var steps []Step
	for _, o := range probed {
		if o.kind == "set" {
			steps = append(steps, op.step(o.key, "SCARD"), op.step(o.key, "SMISMEMBER", members...))
		} else {
			steps = append(steps, op.step(o.key, "ZCARD"), op.step(o.key, "ZMSCORE", members...))
		}
	}
	replies, err := op.query(steps...)
	for i, o := range probed {
		o.count, o.scores = replies[2*i].Int, map[string]float64{}
		for k, found := range replies[2*i+1].Array {
			if found.Int == 1 || o.kind == "zset" && !found.IsNil() {
				o.scores[members[k]], o.order = scoreOf(found), append(o.order, members[k])
			}
		}
	}
	return err
}

func (op *operation) compute() *operand {
	all := op.operands
	if op.intersects || op.unites && op.sorted { // as on a server; the order affects the rounding of sums
		slices.SortStableFunc(all, func(a, b *operand) int { return cmp.Compare(a.count, b.count) })
	}
	result := &operand{scores: map[string]float64{}}
	for i, o := range all {
		if i > 0 && !op.unites {
			maps.DeleteFunc(result.scores, func(member string, _ float64) bool { _, has := o.scores[member]; return has != op.intersects })
		}
		for _, member := range o.order {
			score := float64(o.weight * o.scores[member]) // the conversion prevents a fused multiply-add
			if op.aggregate == "count" {
				score = o.weight
			}
			if i == 0 || op.unites {
				score = zeroIfNaN(score)
			}
			if old, has := result.scores[member]; has {
				result.scores[member] = aggregate(op.aggregate, old, score)
			} else if i == 0 || op.unites {
				result.scores[member], result.order = score, append(result.order, member)
			}
		}
	}
	result.order = slices.DeleteFunc(result.order, func(member string) bool { _, has := result.scores[member]; return !has })
	return result
}

func (op *operation) reply(result *operand) (dst []byte) {
	members, resp3 := result.order, op.Protocol == resp.RESP3
	number := func(member string) int64 { n, _ := resp.ParseInt([]byte(member)); return n }
	if op.sorted {
		slices.SortFunc(members, func(a, b string) int {
			return cmp.Or(cmp.Compare(result.scores[a], result.scores[b]), cmp.Compare(a, b))
		})
	} else if len(members) <= 512 { // servers return small sets of integers in ascending order
		slices.SortStableFunc(members, func(a, b string) int { return cmp.Compare(number(a), number(b)) })
	}
	switch {
	case resp3 && !op.sorted:
		return resp.AppendStrings(resp.AppendSet(nil, len(members)), members...)
	case !op.withScores:
		return resp.AppendStrings(resp.AppendArray(nil, len(members)), members...)
	case resp3:
		dst = resp.AppendArray(nil, len(members))
	default:
		dst = resp.AppendArray(nil, 2*len(members))
	}
	for _, member := range members {
		if score := formatScore(result.scores[member], op.Version); resp3 {
			dst = append(resp.AppendBulkString(resp.AppendArray(dst, 2), member), ","+score+"\r\n"...)
		} else {
			dst = resp.AppendStrings(dst, member, score)
		}
	}
	return dst
}

// store replaces the first key atomically.
func (c *Call) store(result *operand) []byte {
	steps := []Step{c.step(0, "UNLINK")}
	for members := range slices.Chunk(result.order, 4096) {
		add := c.step(0, c.Name[:1]+"add")
		for _, member := range members {
			if c.Name[0] == 'z' {
				add.Args = append(add.Args, formatScore(result.scores[member], c.Version))
			}
			add.Args = append(add.Args, member)
		}
		steps = append(steps, add)
	}
	if reply := c.Exec(steps...); resp.IsError(reply) {
		return reply
	}
	return resp.AppendInt(nil, int64(len(result.order)))
}

// storeRange runs ZRANGESTORE. ZRANGE cannot return scores with BYLEX.
func (c *Call) storeRange() ([]byte, error) {
	replies, err := c.query(c.validation(), c.step(1, "MEMORY USAGE"))
	if err = cmp.Or(err, c.admit(replies[1].Int)); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(c.Args[5:], func(arg string) bool { return isOption(arg, "bylex") }) {
		return nil, ErrNeedsRule
	}
	if replies, err = c.query(c.step(1, "ZRANGE", append(slices.Clip(c.Args[3:]), "WITHSCORES")...)); err != nil {
		return nil, err
	}
	result := &operand{kind: "zset"}
	result.load(replies[0].Array)
	return c.store(result), nil
}
