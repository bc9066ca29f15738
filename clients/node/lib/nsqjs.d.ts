// nsqjs has no types. Only the check of this package reads this file.
declare module 'nsqjs/lib/framebuffer'
declare module 'nsqjs/lib/wire'
