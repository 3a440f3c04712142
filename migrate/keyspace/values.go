package keyspace

import (
	"context"
	"errors"
	"strconv"
	"time"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// readTimeout bounds each pipeline of value reads.
const readTimeout = 30 * time.Second

func options(t redis.Target) resp.ClientOptions {
	return t.Options(redis.ClientName, 0, readTimeout)
}

// readerFor returns a reader that encodes the orphans in a format that dest can store.
func (b *rescuer) readerFor(ctx context.Context, dest *master) (_ *mover.Transfer, err error) {
	if dest.reader != nil {
		return dest.reader, nil
	}
	var dialects [2]mover.Dialect
	for i, m := range []*master{b.from, dest} {
		if dialects[i], err = mover.AskDialect(ctx, options(m.Target)); err != nil {
			return nil, err
		}
	}
	if b.source == nil {
		if b.source, err = pipeline.Dial(ctx, options(b.from.Target)); err != nil {
			return nil, err
		}
	}
	dest.reader, err = mover.NewReader(ctx, b.source, mover.Negotiate(dialects[:1], dialects[1:]))
	return dest.reader, err
}

// transfer reads orphans with the copy engine, stores them on their owner, and returns the names that arrived. The engine's
// commands run inside storeScript, which makes them atomic with the existence check, the deadline and the journal.
func (b *rescuer) transfer(ctx context.Context, dest *master, db int, keys [][]byte) (stored [][]byte, err error) {
	reader, err := b.readerFor(ctx, dest)
	if err != nil {
		return nil, err
	}
	var names, args [][]byte
	size := 0
	flush := func() error {
		some, err := b.store(ctx, dest, db, script{text: storeScript, keys: append([][]byte{b.journal}, names...), args: append([][]byte{[]byte(b.token)}, args...)})
		stored, names, args, size = append(stored, some...), nil, nil, 0
		return err
	}
	big, err := reader.Read(ctx, mover.Batch{DB: db, Keys: keys, Big: b.Limits}, func(v mover.Value) error {
		commands, err := v.Commands()
		if unfit, ok := errors.AsType[*mover.KeyError](err); ok {
			b.refuse(v.Key(), db, unfit.Err.Error())
			return nil
		} else if err != nil {
			return err
		}
		names, args = append(names, v.Key()), append(args, []byte(strconv.Itoa(len(commands))))
		for _, command := range commands {
			args = append(append(args, []byte(strconv.Itoa(len(command)))), command...)
			for _, arg := range command {
				size += len(arg)
			}
		}
		if size < batchBytes {
			return nil
		}
		return flush()
	})
	for _, key := range big {
		b.result.Big.add(key, db)
	}
	if err == nil {
		err = flush()
	}
	return stored, err
}
