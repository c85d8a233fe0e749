/* Preloaded into Python's executable, this starts Apache in place of the interpreter. See static_python.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <link.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

typedef int (*Main)(int, char **, char **);
typedef int (*Start)(Main, int, char **, void *, void *, void *, void *);

/* A program has its own copies of its libraries' variables. The loader fills those only for the real executable. */
static void copy_variables(struct link_map *apache) {
    Elf64_Addr table[DT_NUM] = {0};
    for (Elf64_Dyn *entry = apache->l_ld; entry->d_tag; entry++)
        if (entry->d_tag < DT_NUM) table[entry->d_tag] = entry->d_un.d_ptr;
    void *libraries = dlopen("libaprutil-1.so.0", RTLD_NOW);
    for (Elf64_Rela *each = (void *)table[DT_RELA]; (Elf64_Addr)each < table[DT_RELA] + table[DT_RELASZ]; each++) {
        if (ELF64_R_TYPE(each->r_info) != R_X86_64_COPY && ELF64_R_TYPE(each->r_info) != R_AARCH64_COPY) continue;
        Elf64_Sym *symbol = (Elf64_Sym *)table[DT_SYMTAB] + ELF64_R_SYM(each->r_info);
        Elf64_Addr copy = apache->l_addr + each->r_offset, page = copy & -getpagesize();
        mprotect((void *)page, copy + symbol->st_size - page, PROT_READ | PROT_WRITE);
        memcpy((void *)copy, dlsym(libraries, (char *)table[DT_STRTAB] + symbol->st_name), symbol->st_size);
    }
}

static int start_apache(int count, char **arguments, char **environment) {
    unsetenv("LD_PRELOAD");
    void *apache = dlopen(getenv("APACHE_LIBRARY"), RTLD_NOW | RTLD_GLOBAL);
    if (!apache) {
        fprintf(stderr, "%s\n", dlerror());
        return 1;
    }
    copy_variables(apache);
    return ((Main)dlsym(apache, "main"))(count, arguments, environment);
}

int __libc_start_main(Main python, int count, char **arguments, void *init, void *fini, void *loader, void *stack) {
    return ((Start)dlsym(RTLD_NEXT, "__libc_start_main"))(start_apache, count, arguments, init, fini, loader, stack);
}
