/* Usage: instructions GROUP SEED ROUNDS
 * Runs each instruction on private memory at home, and then with the same operands on shared memory from node 2. Compares
 * registers, flags and the surrounding memory. Link with -no-pie, so that 32-bit addresses reach the memory. */
#include "shm.h"
#include <asm/prctl.h>

/* Each `t` is one test. On entry, rdi and rsi point into the memory under test and are multiples of `alignment`, and rbx
 * points into a private buffer. The other registers are random; the x87 stack holds four numbers. */
asm(R"END(
.macro t code
    .text
1:  \code
    ret
    .section .rodata
2:  .asciz "\code"
    .section tests, "a"
    .quad 1b, 2b, 3b, alignment, level
.endm
.macro group name
    .section .rodata
3:  .asciz "\name"
    alignment = 1
    level = 0
.endm
.macro each operands, names:vararg
    .irp name, \names
    t "\name \operands"
    .endr
.endm

group integer
.irp r, %cl, %ah, %r9w, %edx, %r15
    each "\r, (%rdi)", mov, add, adc, sub, sbb, and, or, xor, cmp, test, xadd, cmpxchg
    each "(%rdi), \r", mov, add, adc, sub, sbb, and, or, xor, cmp
.endr
.irp s, b, w, l, q
    each "$-3, (%rdi)", mov\s, add\s, sbb\s, and\s, cmp\s, test\s
    each "(%rdi)", inc\s, dec\s, neg\s, not\s, mul\s, imul\s, shr\s
    each "%cl, (%rdi)", shl\s, sar\s, rol\s, rcr\s
.endr
each "(%rdi), %eax", movzbl, movzwl, movsbl, movswl, cmovz, cmovnz, cmovl, bsf, bsr, popcnt, crc32b
each "(%rdi), %r8", movsbq, movswq, movslq, imul, cmovc, cmovnc
each "(%rdi)", setz, setc, seto, setp, setle, prefetcht0
each "%cl, %rdx, (%rdi)", shld, shrd
t "imul $1000, (%rdi), %ecx"
t "movnti %rax, (%rdi)"
t "orb $2, (%rdi); xor %edx, %edx; divq (%rdi)"
t "orb $2, (%rdi); shr %eax; cltd; idivl (%rdi)"
each "$37, (%rdi)", btw, btsl, btrq, btcq
.irp op, bt, bts, btr, btc
    t "sar $6, %cx; \op %cx, (%rdi)"
    t "sar $22, %ecx; \op %ecx, (%rdi)"
    t "sar $54, %rcx; \op %rcx, (%rdi)"
    t "mov $-321, %rcx; \op %rcx, (%rdi)"
.endr
level = 3
each "(%rdi), %rax", movbe, lzcnt, tzcnt, blsi, blsr
each "(%rdi), %rax, %rcx", andn, mulx, pdep, pext
each "%eax, (%rdi), %ecx", bextr, bzhi, shlx, sarx
t "movbe %ecx, (%rdi)"

group locked
alignment = 8
.irp r, %ch, %r9w, %edx, %r15
    .irp op, add, adc, sub, sbb, and, or, xor, xadd, cmpxchg
        t "lock \op \r, (%rdi)"
    .endr
    t "xchg \r, (%rdi)"
    t "mov (%rdi), %rax; lock cmpxchg \r, (%rdi)"
.endr
.irp op, incb, incl, decw, decq, negl, notq, cmpxchg8b
    t "lock \op (%rdi)"
.endr
.irp op, bts, btr, btc
    t "sar $54, %rcx; lock \op %rcx, (%rdi)"
.endr
t "mov (%rdi), %eax; mov 4(%rdi), %edx; lock cmpxchg8b (%rdi)"
t "lock xadd %eax, 1(%rdi)"
t "lock xadd %rdi, (%rdi)"
t "xchg %rdi, (%rdi)"
t "mov %rdi, %rax; lock cmpxchg %rcx, (%rax)"

group addressing
.irp r, rax, rcx, rdx, rbx, rbp, rsi, r8, r9, r10, r11, r12, r13, r14, r15
    t "mov %rdi, %\r; add %\r, (%\r)"
    t "mov $-3, %\r; mov 5(%rdi,%\r,8), %\r"
.endr
.irp scale, 1, 2, 4, 8
    t "and $7, %ecx; sub %edx, -9(%rdi,%rcx,\scale)"
    t "and $7, %ecx; xor middle(,%rcx,\scale), %edx"
.endr
t "mov (%rdi), %rdi"
t "mov (%rdi), %dil"
t "shr %rdi; incl (%rdi,%rdi)"
t "add $0x12345678, %rdi; incl -0x12345678(%rdi)"
t "sub %rsp, %rdi; add %eax, (%rsp,%rdi); mov $0, %edi"
t "mov middle(%rip), %rax"
t "addl $0x12345678, middle+4(%rip)"
t "pshufd $27, middle(%rip), %xmm1"
t "incw middle"
t "movabs middle, %eax"
t "movabs %rax, middle"
t "bts $40, %rdi; add %eax, (%edi)"
t "mov $-8, %ecx; mov (%edi,%ecx,2), %rax"
t "sub %fs:0, %rdi; add %eax, %fs:(%rdi)"
t "add %eax, %gs:16"

group strings
.irp op, movsb, movsw, movsl, movsq, stosb, stosw, stosl, stosq
    t "\op"
    t "std; \op"
    t "and $15, %ecx; rep \op"
    t "and $15, %ecx; std; rep \op"
.endr
.irp op, movsb, movsq
    t "mov %rbx, %rsi; mov $13, %ecx; rep \op"
    t "mov %rbx, %rdi; mov $13, %ecx; rep \op"
    t "mov %rbx, %rdi; mov $13, %ecx; std; rep \op"
    t "lea -3(%rdi), %rsi; mov $13, %ecx; rep \op"
    t "lea 3(%rdi), %rsi; mov $13, %ecx; rep \op"
    t "lea 3(%rdi), %rsi; mov $13, %ecx; std; rep \op"
.endr

group x87
each "(%rdi)", flds, fldl, fldt, filds, fildl, fildq, fsts, fstl, fstps, fstpl, fstpt, fists, fistpl, fistpq, fisttpl
each "(%rdi)", fadds, fsubl, fmull, fdivrs, fiaddl, fcoml, fcomps, fbstp, fnstcw, fnstsw
t "movw $0xf7f, (%rdi); fldcw (%rdi)"

group sse
.irp op, movd, movq, movss, movsd, movups, movdqu, movlps, movhpd
    t "\op (%rdi), %xmm1"
    t "\op %xmm12, (%rdi)"
.endr
each "(%rdi), %xmm9", addss, mulsd, divsd, sqrtsd, ucomisd, comiss, cvtsi2sdq, cvtps2pd, lddqu, movddup, pmovzxbq
each "$1, (%rdi), %xmm2", pinsrb, pinsrw, pinsrq, insertps, roundsd, pcmpistri, pcmpestrm
each "$1, %xmm2, (%rdi)", pextrb, pextrw, pextrd, extractps
t "cvttsd2si (%rdi), %rax"
t "stmxcsr (%rdi)"
t "movl $0x7f80, (%rdi); ldmxcsr (%rdi)"
alignment = 16
each "(%rdi), %xmm3", movaps, movdqa, movntdqa, addps, mulpd, paddq, pcmpeqb, pminub, pshufb, ptest, pxor, punpcklbw
each "%xmm3, (%rdi)", movaps, movdqa, movntdq

group avx
level = 3
.irp r, %xmm1, %ymm14
    each "(%rdi), \r", vmovdqu, vmovupd, vptest, vbroadcastss, vpbroadcastb, vpmovsxbd, vcvtps2pd
    each "\r, (%rdi)", vmovdqu, vmovups
    each "(%rdi), \r, \r", vaddpd, vpcmpeqb, vpminub, vfmadd231ps, vmaskmovps, vpmaskmovq
    each "\r, \r, (%rdi)", vmaskmovpd, vpmaskmovd
.endr
each "$1, %ymm2, (%rdi)", vextracti128, vcvtps2ph
t "vinserti128 $1, (%rdi), %ymm2, %ymm3"
t "mov %rdi, %r13; mov $2, %r12; vmovsd (%r13,%r12,4), %xmm0"
alignment = 32
each "%ymm3, (%rdi)", vmovdqa, vmovntdq
t "vmovaps (%rdi), %ymm3"

group avx512
level = 4
.irp r, %xmm1, %ymm17, %zmm30
    each "64(%rdi), \r", vmovdqu64, vpbroadcastw
    each "(%rdi), \r{%k1}", vmovdqu8, vmovups, vpexpandd
    each "(%rdi), \r{%k2}{z}", vmovdqu16, vmovupd, vpmovzxbd, vpbroadcastd
    each "\r, -64(%rdi)", vmovdqu64, vpmovqb
    each "\r, (%rdi){%k3}", vmovdqu8, vmovdqu16, vmovups, vmovdqu64, vpmovdw, vpcompressd
    each "(%rdi), \r, %k1{%k2}", vpcmpeqb, vptestnmd
    t "vpternlogd $0xde, (%rdi), \r, \r"
.endr
t "vaddpd 8(%rdi){1to8}, %zmm1, %zmm2{%k7}"
t "vpermd (%rdi), %zmm1, %zmm2{%k7}"
t "vmovsd %xmm20, (%rdi){%k1}"
t "kmovq (%rdi), %k4"
t "kmovw %k4, (%rdi)"
# The elements that are masked out lie in an inaccessible page.
t "mov $7, %eax; kmovq %rax, %k1; vmovdqu8 %zmm1, middle+4093{%k1}"
alignment = 64
each "%zmm3, (%rdi)", vmovdqa64, vmovntdq

# These must send the process home.
group unsupported
alignment = 64
t "mov (%rdi), %rax; mov 8(%rdi), %rdx; lock cmpxchg16b (%rdi)"
t "fxsave (%rdi)"
t "mov $2, %eax; xor %edx, %edx; xsave (%rdi)"
t "mov $9, %ecx; repe cmpsb"
t "mov $9, %ecx; repne scasb"
t "movq $4f, (%rdi); call *(%rdi); 4: inc %rax"
t "xchg %rdi, %rsp; push %rax; pop %rcx; xchg %rdi, %rsp"
level = 3
t "vpsrld $28, %ymm1, %ymm1; vpcmpeqd %ymm2, %ymm2, %ymm2; vpgatherdd %ymm2, (%rdi,%ymm1,4), %ymm3"

# These may run on either node.
group avx512_unusual
level = 4
t "mov $7, %eax; kmovq %rax, %k1; vmovdqu8 middle+4093, %zmm2{%k1}"

group unusual
t "pushq (%rdi); pop %rax"
t "push %rax; popq (%rdi)"
t "mov %rsp, (%rdi); mov (%rdi), %rsp; movq $0, (%rdi)"
t "lodsq"
t "maskmovdqu %xmm1, %xmm2"
t "bts $40, %rdi; mov $5, %ecx; addr32 rep stosb"
# The operand begins in a private page.
t "mov %rax, middle-4099; add %rcx, middle-4099; mov middle-4099, %rdx; mov middle-4096, %r8d"

.macro for_registers action
    offset = 0
    .irp r, rdi, rsi, rbx, rax, rcx, rdx, rbp, r8, r9, r10, r11, r12, r13, r14, r15
        \action %\r
        offset = offset + 8
    .endr
.endm
.macro load r
    mov state+offset, \r
.endm
.macro store r
    mov \r, state+offset
.endm
.macro vectors op, area
    mov $0xe7, %eax
    xor %edx, %edx
    \op \area
.endm

.text
execute:
    .irp r, rbx, rbp, r12, r13, r14, r15, rdi
        push %\r
    .endr
    vectors xsave, callers_vectors
    vectors xrstor, state+128
    pushq state+120
    popf
    for_registers load
    call *(%rsp)
    for_registers store
    pushf
    popq state+120
    cld
    vectors xsave, state+128
    vectors xrstor, callers_vectors
    .irp r, rdi, r15, r14, r13, r12, rbp, rbx
        pop %\r
    .endr
    ret
middle = pages + 2 * 4096
)END");

/* `level` is the x86-64 microarchitecture level that the test needs, or 0. */
extern const struct test {
    const void *code;
    const char *text, *group;
    long alignment, level;
} __start_tests[], __stop_tests[];

/* Loads the registers from `state`, calls the code, and stores them there. */
void execute(const void *code);

/* The standard format of XSAVE. */
struct vectors {
    uint16_t x87_control[3], last_instruction[9];
    uint32_t mxcsr[2];
    long double st[8];
    uint64_t xmm[32], reserved[12], header[8], avx[264];
} __attribute__((aligned(64))) callers_vectors;

struct state {
    uint64_t registers[15], flags[1];
    struct vectors vectors;
    uint64_t memory[128], buffer[32];
} state;

/* A private page, the two pages under test, and an inaccessible page. */
char pages[4][PAGE] __attribute__((aligned(PAGE)));
/* The offset of `state.memory` in the pages under test. */
enum { WINDOW = PAGE - 256 };

static void fill(uint64_t *words, size_t size, uint64_t *seed) {
    static const uint64_t edges[] = {0, 1, -1, INT64_MIN, INT64_MAX, 0x80000000, 0x7fff, 0x80};
    for (size_t i = 0; i < size / 8; i++)
        words[i] = t_random(seed) % 4 ? t_random(seed) : edges[t_random(seed) % 8];
}

static void randomize(const struct test *test, uint64_t seed) {
    seed = t_hash((uint64_t[]){seed, test - __start_tests}, 16);
    fill((uint64_t *)&state, sizeof state, &seed);
    for (int i = 0; i < 2; i++) {
        int crosses_pages = t_random(&seed) % 4 == 0;
        state.registers[i] = ((uintptr_t)pages[2] + (crosses_pages ? -1 : t_random(&seed) % 128 - 64)) & -test->alignment;
    }
    state.registers[2] = (uintptr_t)&state.buffer[16];
    state.flags[0] &= 0x8d5; /* OF, SF, ZF, AF, PF and CF */

    struct vectors *v = &state.vectors;
    *v = (struct vectors){.x87_control = {0x37f, 4 << 11, 0xf0}, .mxcsr = {0x1f80}};
    uint32_t enabled;
    asm("xgetbv" : "=a"(enabled) : "c"(0) : "edx");
    v->header[0] = enabled & 0xe7;
    for (int i = 0; i < 4; i++)
        v->st[i] = (int32_t)t_random(&seed) / 77777.0L;
    fill(v->xmm, sizeof v->xmm, &seed);
    fill(v->avx, sizeof v->avx, &seed);
}

static int failures;

static void report(const struct test *test, const char *problem) {
    fprintf(stderr, "FAIL %s: %s\n", test->text, problem);
    CHECK(++failures < 30);
}

static void compare(const struct test *test, const char *part, const void *got, const void *expected, size_t size) {
    for (size_t at = 0; at < size; at += 8) {
        uint64_t left = 0, right = 0;
        size_t length = size - at < 8 ? size - at : 8;
        memcpy(&left, got + at, length);
        memcpy(&right, expected + at, length);
        if (left != right) {
            char text[128];
            sprintf(text, "quadword %zu of %s is %#lx, expected %#lx", at / 8, part, left, right);
            return report(test, text);
        }
    }
}

static const struct test *current;

static void on_crash(int signal, siginfo_t *info, void *context) {
    report(current, strsignal(signal));
    _exit(1);
}

static void run_private(const struct test *test, uint64_t seed, struct state *result) {
    randomize(current = test, seed);
    memcpy((char *)pages + PAGE + WINDOW, state.memory, sizeof state.memory);
    execute(test->code);
    memcpy(state.memory, (char *)pages + PAGE + WINDOW, sizeof state.memory);
    *result = state;
}

static void run_shared(const struct test *test, uint64_t seed, const struct state *expected) {
    randomize(current = test, seed);
    EQ(pwrite(shared_fd, state.memory, sizeof state.memory, WINDOW), sizeof state.memory);
    execute(test->code);
    EQ(pread(shared_fd, state.memory, sizeof state.memory, WINDOW), sizeof state.memory);
#define COMPARE(part) compare(test, #part, state.part, expected->part, sizeof state.part)
    COMPARE(registers), COMPARE(flags), COMPARE(memory), COMPARE(buffer);
    COMPARE(vectors.x87_control), COMPARE(vectors.mxcsr), COMPARE(vectors.st), COMPARE(vectors.xmm), COMPARE(vectors.avx);

    if (!strcmp(test->group, "unsupported")) {
        if (!went_home())
            report(test, "did not send the process home");
    } else if (stayed())
        return;
    else if (!strstr(test->group, "unusual"))
        report(test, "sent the process home");
    migrate(2);
}

int main(int argc, char **argv) {
    EQ(argc, 4);
    int level = __builtin_cpu_supports("avx512vl") ? 4 : __builtin_cpu_supports("avx2") ? 3 : 0, count = 0;
    const struct test *selected[__stop_tests - __start_tests];
    for (const struct test *test = __start_tests; test < __stop_tests; test++)
        if (!strcmp(test->group, argv[1]) && test->level <= level)
            selected[count++] = test;
    CHECK(count > 0);
    struct state *expected = aligned_alloc(64, count * sizeof state);
    shared_fd = new_file("shared", 2 * PAGE);
    EQ(mprotect(pages[3], PAGE, PROT_NONE), 0);
    EQ(syscall(SYS_arch_prctl, ARCH_SET_GS, pages[2]), 0);
    for (const int *signal = (int[]){SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGTRAP, 0}; *signal; signal++)
        t_handle(*signal, on_crash, 0);

    uint64_t seed = strtoull(argv[2], NULL, 10);
    for (int round = 0; round < atoi(argv[3]) && !failures; round++, seed++) {
        migrate(HOME);
        CHECK(mmap(pages[1], 2 * PAGE, RW, MAP_FIXED | MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) == pages[1]);
        for (int i = 0; i < count; i++)
            run_private(selected[i], seed, &expected[i]);
        CHECK(mmap(pages[1], 2 * PAGE, RW, MAP_FIXED | MAP_SHARED, shared_fd, 0) == pages[1]);
        migrate(2);
        for (int i = 0; i < count; i++)
            run_shared(selected[i], seed, &expected[i]);
    }
    printf("%d instructions\n", count);
    return failures != 0;
}
