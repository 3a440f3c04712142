package mover

// generators has templates for every write command. Each argument may contain:
//
//	@l  a key that usually has one type (see fills); @* is any key
//	#   a number below 60, ~ one below 4, and % one below 20,000
//	^   a Unix time in the far future, in seconds
//	a/b one of the alternatives, of which a comma separates arguments
const generators = `
APPEND @s #|BITFIELD @s OVERFLOW SAT SET/INCRBY u8/i64 %0 # GET u4 0|BITOP OR/XOR @s @s @s|SETBIT @s %0 0/1|SETRANGE @s % <#>
DECR @n|DECRBY @n #|INCR @n|INCRBY @n #|INCRBYFLOAT @n 0.5|INCREX @n BYINT,#/EXAT,^
GETEX @s PERSIST/EXAT,^|SETNX @* #|MSETNX @* # @* #|DELEX @n IFEQ/IFNE #|DELIFEQ @n #|PFADD @p % %|PFCOUNT @p|PFMERGE @p @p|PFDEBUG TODENSE @p
EXPIRE @* 9000#|PEXPIRE @* 9000000#|EXPIREAT @* ^|PEXPIREAT @* ^123|PERSIST @*
LPUSH @l # #|RPUSH @l # # #|LPUSHX @l #|RPUSHX @l #|LPOP @l ~|RPOP @l ~|LTRIM @l ~ -2/9#|LMPOP 2 @l @l LEFT/RIGHT COUNT 2
LMOVE @l @l LEFT/RIGHT LEFT/RIGHT|RPOPLPUSH @l @l|LINSERT @l BEFORE/AFTER # #|LREM @l -1/0/1 #|LSET @l #/-# #
BLMOVE @l @l LEFT/RIGHT LEFT/RIGHT 1|BLMPOP 1 2 @l @l LEFT/RIGHT|BLPOP @l @l 1|BRPOP @l 1|BRPOPLPUSH @l @l 1
HSET @h # % # %|HMSET @h # %|HSETNX @h # %|HDEL @h # #|HINCRBY @h # #|HINCRBYFLOAT @h # 0.5|HGETDEL @h FIELDS 2 # #
HEXPIRE @h 0/9000# FIELDS 1 #|HPEXPIRE @h 9000000# FIELDS 1 #|HEXPIREAT @h ^ FIELDS 2 # #|HPEXPIREAT @h ^123 NX FIELDS 1 #
HPERSIST @h FIELDS 2 # #|HGETEX @h PERSIST/EXAT,^ FIELDS 1 #|HSETEX @h KEEPTTL/EXAT,^ FIELDS 2 # % # %
SADD @u # # m#|SREM @u #|SPOP @u ~|SMOVE @u @u #
ZADD @z CH/NX/XX/GT/INCR # #|ZADD @z # # # %|ZINCRBY @z 0.1 #|ZREM @z #|ZPOPMIN @z ~|ZPOPMAX @z|ZMPOP 2 @z @z MIN/MAX
BZPOPMIN @z 1|BZPOPMAX @z 1|BZMPOP 1 2 @z @z MIN/MAX|ZREMRANGEBYRANK @z 1~ 1~|ZREMRANGEBYSCORE @z 2~/(2~ 2~
ZADD @e 0 #|ZREMRANGEBYLEX @e [2~ (2~|GEOADD @g # # #
XADD @x * f %|XADD @x MAXLEN,9#/MINID,#/MAXLEN,≈,#,LIMIT,20 * f %|XADD @x IDMP,p~,%/IDMPAUTO,p~/ACKED,MAXLEN,#/DELREF,MINID,# * f %
XTRIM @x MAXLEN,1#/MINID,#/MAXLEN,≈,#,LIMIT,20|XDEL @x #-1|XSETID @x ^000-%|XACK @x g~ #-1 #-1|XCLAIM @x g~ c~ 0 #-1 FORCE/JUSTID
XAUTOCLAIM @x g~ c~ 0 # COUNT 3|XREADGROUP GROUP g~ c~ COUNT,1#/COUNT,2,NOACK STREAMS @x >
XGROUP CREATE @x g~ 0/$ MKSTREAM|XGROUP DESTROY @x g~|XGROUP SETID @x g~ #|XGROUP CREATECONSUMER @x g~ named#|XGROUP DELCONSUMER @x g~ c~
XDELEX @x KEEPREF/DELREF/ACKED IDS 2 #-1 #-1|XACKDEL @x g~ KEEPREF/DELREF/ACKED IDS 1 #-1|XNACK @x g~ SILENT/FAIL/FATAL IDS 1 #-1
XCFGSET @x IDMP-DURATION 900#|XIDMPRECORD @x p~ % 9000000000000-1|XADD @x 9000000000000-1 f v
ARSET @a # % %|ARMSET @a # % % %|ARDEL @a #|ARDELRANGE @a 1~ 1~|ARINSERT @a %|ARRING @a 9# %|ARSEEK @a #
VADD @v VALUES 2 1# 1# #|VREM @v #|VSETATTR @v # {"n":#}`

// destructive are templates that replace or shrink a key. They are drawn less often, so that copies live for a while.
const destructive = `
DEL @* @*|UNLINK @*|PEXPIREAT @* 1|RENAME @* @*|RENAMENX @* @*|COPY @* @* REPLACE/DB,0,REPLACE/DB,1,REPLACE|MOVE @* 0/1
SET @* # GET/KEEPTTL/EXAT,^|SETEX @s 9000 #|PSETEX @s 9000000 #|GETSET @s #|GETDEL @s|MSET @s # @n #|MSETEX 2 @s # @n # EXAT ^
RESTORE @* 0 <dump> REPLACE|RESTORE-ASKING @* 9000000 <dump> REPLACE|SORT @l/@u ALPHA/BY,nosort STORE @l
SUNIONSTORE @u @u @u|SINTERSTORE @u @u @u|SDIFFSTORE @u @u @u|ZUNIONSTORE @z 2 @z @u|ZINTERSTORE @z 2 @z @z|ZDIFFSTORE @z 2 @z @z
ZRANGESTORE @z @z 0 #|GEORADIUS @g # # % km STORE @g|GEORADIUSBYMEMBER @g # % km STOREDIST @z
GEOSEARCHSTORE @g @g FROMLONLAT # # BYRADIUS % km|LPOP @l %|LTRIM @l # #|SPOP @u 1#|ZPOPMIN @z 1#|XTRIM @x MAXLEN ~`

// fills has the command that grows a key of each type. ! is a counter that starts at 1.
var fills = map[byte]string{
	's': "SETRANGE @ !0 !", 'n': "INCR @", 'p': "PFADD @ !", 'l': "RPUSH @ !", 'h': "HSET @ ! !", 'u': "SADD @ !", 'z': "ZADD @ ! !",
	'e': "ZADD @ 0 !", 'g': "GEOADD @ # # !", 'x': "XADD @ !-1 f !", 'a': "ARSET @ ! !", 'v': "VADD @ VALUES 2 1# 1# #",
}

// excluded are the write commands without a generator, with the reason.
var excluded = map[string]string{
	"flushall": "restarts the batch", "flushdb": "restarts the batch", "swapdb": "restarts the batch",
	"function|load": "no keys", "function|delete": "no keys", "function|flush": "no keys", "function|restore": "no keys",
	"trimslots": "cluster mode only", "sflush": "cluster mode only", "cluster|flushslot": "cluster mode only",
	"migrate": "replicated as DEL",
}
